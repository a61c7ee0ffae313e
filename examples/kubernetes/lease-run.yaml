# A program that runs in one region at a time, with `lease run` as its image's entry point (docs/kubernetes.md).
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scanner
spec:
  replicas: 1
  # Pods on two machines cannot share the volume.
  strategy: { type: Recreate }
  selector:
    matchLabels: { app: scanner }
  template:
    metadata:
      labels: { app: scanner }
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: scanner
          image: localhost/scanner:1
          env:
            - { name: CRYPTORUN_CONTEXT, value: /run/cryptorun }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: identity, mountPath: /run/cryptorun, readOnly: true }
            - { name: key, mountPath: /var/lib/cryptorun }
      volumes:
        - name: identity
          secret: { secretName: cryptorun-scanner, defaultMode: 0440 }
        - name: key
          persistentVolumeClaim: { claimName: scanner }
---
# The pod creates its TLS key here. The cluster accepts no other key for this service in this region.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: scanner
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 1Gi } }
