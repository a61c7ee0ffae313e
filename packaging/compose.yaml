# `cryptorun start` on one machine (docs/kubernetes.md).
name: cryptorun
services:
  cryptorun:
    image: ${CRYPTORUN_IMAGE:-localhost/cryptorun:0.6.0}
    command: start ${CRYPTORUN_OPTIONS:-}
    # The APIs and the console listen on 127.0.0.1, where a published port would not reach them.
    network_mode: host
    restart: unless-stopped
    # The worker and the node each get 30 s to seal their data.
    stop_grace_period: 70s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    tmpfs: [/tmp]
    volumes: [data:/var/lib/cryptorun]
volumes:
  data:
