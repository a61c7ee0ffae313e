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

node:
  # The volume's size and class cannot change after the installation.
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
  # As `pod` above, and applied after it.
  pod: {}
  # An image with a shell. If it is set, the pod waits in that image with its volumes, and runs no node.
  maintenanceImage: ""
  # Written by `deploy render`.
  settings: ""

# The same keys. The environment, the volumes and `pod` also apply to the backup job.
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
  maintenanceImage: ""
  settings: ""

# Lets a drain evict only one of the node and the worker at a time.
disruptionBudget:
  enabled: true

backup:
  # `deploy render` sets these two from `worker.backup` in deploy.yaml.
  enabled: false
  folder: ""
  # The PersistentVolumeClaim that is mounted at the folder.
  claim: ""
  # In UTC.
  schedule: "17 2 * * *"
  resources:
    requests: { cpu: 100m, memory: 128Mi }

# Objects for the Prometheus Operator, which scrape all regions and alert on them.
prometheus:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
  # Written by `deploy render`.
  targets: { node: [], worker: [] }

# Written by `deploy render`.
region: ""
basePort: 7400
dataSources: ""
# The files of each Secret, from the region's secrets.yaml. If this is empty, you create the Secrets.
secrets: {}
