# A server that runs in every region, with `lease agent` as its sidecar (docs/kubernetes.md). Only the holder's pod is
# ready, so only its Service has an endpoint.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: signals
spec:
  replicas: 1
  # A rolling update would wait forever for a standby to become ready.
  strategy: { type: Recreate }
  progressDeadlineSeconds: 2147483647
  selector:
    matchLabels: { app: signals }
  template:
    metadata:
      labels: { app: signals }
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        # As a sidecar, the agent starts before the program and stops after it.
        - name: lease
          restartPolicy: Always
          image: localhost/cryptorun:0.6.0
          args: [lease, agent, app/signals, --probe-port, "7421"]
          env:
            - { name: CRYPTORUN_CONTEXT, value: /run/cryptorun }
          startupProbe: { httpGet: { path: /live, port: 7421 }, periodSeconds: 1, failureThreshold: 60 }
          readinessProbe: { httpGet: { path: /ready, port: 7421 }, periodSeconds: 1, failureThreshold: 1 }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: identity, mountPath: /run/cryptorun, readOnly: true }
            - { name: key, mountPath: /var/lib/cryptorun }
      containers:
        # Stands for your server, which asks the agent before each write.
        - name: signals
          image: busybox:stable
          command:
            - sh
            - -c
            - |
              trap exit TERM
              httpd -p 8080 -h /srv
              while true; do
                wget -q -O /srv/next http://127.0.0.1:7420/lease && mv /srv/next /srv/index.html
                sleep 1
              done
          resources:
            requests: { cpu: 10m, memory: 16Mi }
          securityContext: *restricted
          volumeMounts:
            - { name: pages, mountPath: /srv }
      volumes:
        - name: identity
          secret: { secretName: cryptorun-signals, defaultMode: 0440 }
        - name: key
          persistentVolumeClaim: { claimName: signals }
        - name: pages
          emptyDir: {}
---
apiVersion: v1
kind: Service
metadata:
  name: signals
spec:
  selector: { app: signals }
  ports:
    - { port: 80, targetPort: 8080 }
---
# The pod creates its TLS key here. The cluster accepts no other key for this service in this region.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: signals
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 1Gi } }
