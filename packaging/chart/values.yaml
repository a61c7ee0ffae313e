# Set these under `kubernetes` in deploy.yaml. `cryptorun deploy render` writes each region's values
# (docs/kubernetes.md).

# The image with its tag or digest. Required.
image: ""
imagePullPolicy: IfNotPresent

# The region's address in deploy.yaml must lead to this Service.
service:
  type: LoadBalancer
  annotations: {}
  # Further fields of the Service's spec, such as loadBalancerSourceRanges.
  spec: {}

# Further fields of every pod's spec, such as nodeSelector, tolerations or imagePullSecrets.
pod: {}
# Further labels of every pod.
podLabels: {}

# Closes the health port, which has no authentication, to everything but the kubelet.
networkPolicy:
  enabled: false
  # The peers, as in a NetworkPolicy, that may reach the Service's ports. If there are none, all may.
  from: []
  # The peers that may reach the health port.
  healthFrom: []

node:
  # The volume's class cannot change after the installation, and its size only as in docs/kubernetes.md.
  storage: 10Gi
  storageClass: ""
  # There is no CPU limit, because throttling delays heartbeats.
  resources:
    requests: { cpu: 250m, memory: 256Mi }
  env: []
  envFrom: []
  # For further files, such as a pager's key.
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  # As `pod` and `podLabels` above, and applied after them.
  pod: {}
  podLabels: {}
  # A Secret that you manage, for the certificate, its key and the CA. The default keys are those of cert-manager.
  existingSecret: { name: "", cert: tls.crt, key: tls.key, ca: ca.crt }
  # An image with a shell. If it is set, the pod waits in that image with its volumes, and runs no node.
  maintenanceImage: ""
  # Written by `deploy render`.
  settings: ""

# The same keys.
worker:
  storage: 100Gi
  storageClass: ""
  resources:
    requests: { cpu: "1", memory: 1536Mi }
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  pod: {}
  podLabels: {}
  existingSecret: { name: "", cert: tls.crt, key: tls.key, ca: ca.crt }
  maintenanceImage: ""
  settings: ""

# Lets a drain evict only one of the node and the worker at a time.
disruptionBudget:
  enabled: true

backup:
  # `deploy render` sets this from `worker.backup` in deploy.yaml.
  folder: ""
  # The PersistentVolumeClaim that is mounted at the folder.
  claim: ""

# Objects for the Prometheus Operator, which scrape all regions and alert on them.
prometheus:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
  existingSecret: { name: "", cert: tls.crt, key: tls.key, ca: ca.crt }
  # Written by `deploy render`.
  targets: { node: [], worker: [] }

# Written by `deploy render`.
region: ""
basePort: 7400
dataSources: ""
# From the region's secrets.yaml: the files of each Secret, and their region. Without them, you create the Secrets.
secrets: {}
secretsRegion: ""
