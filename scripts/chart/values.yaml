# docs/operations/kubernetes.md explains how to install this chart.

image: ""       # required: the image of `make image`, in your registry
pullSecret: ""  # a kubernetes.io/dockerconfigjson Secret, in both namespaces

# A Secret with the entries cluster.key and api.key. By default the chart creates
# one, and keeps it when it is uninstalled. Set this if you use `helm template`.
existingSecret: ""

clusterDomain: cluster.local

metaserver:
  replicas: 3   # 1, 3 or 5; fixed at installation
  added: 0      # further servers, which join and take over drive groups
  groups: 4     # Raft groups that hold drives; can only be raised
  storage: 20Gi
  storageClass: ""
  resources: {requests: {cpu: 250m, memory: 1Gi}}
  nodeSelector: {}
  tolerations: []

chunkserver:
  replicas: 3   # with fewer than 3 at installation, blocks have one copy
  storage: 100Gi
  storageClass: ""
  resources: {requests: {cpu: 250m, memory: 512Mi}}
  nodeSelector: {}
  tolerations: []
  # For an S3 tier: sources of AWS_ variables, such as [{secretRef: {name: s3}}].
  envFrom: []
  # A Secret whose entry "credentials" is an AWS credentials file. Renewing it needs no restart.
  credentialsSecret: ""

# Keeps the servers of one kind on different nodes. Turn it off only for trials.
spreadServers: true

controlplane:
  replicas: 2
  serviceType: ClusterIP
  regions: ""   # as in `agentdrive controlplane --regions`
  extraArgs: [] # such as --gateway-url and --preview-domains
  envFrom: []   # as for chunkserver, to run `agentdrive backup` to S3 in these pods
  resources: {requests: {cpu: 250m, memory: 256Mi}}
  nodeSelector: {}

# Publishes the control plane over HTTPS, and sets its --api-url, --gateway-url and --preview-domains.
ingress:
  enabled: false
  className: ""
  apiHost: ""       # such as drive.example.org
  gatewayHost: ""   # such as run.example.org
  previewDomain: "" # such as preview.example.org; optional
  tlsSecret: ""     # a certificate for all these names; without it, the controller must have one
  annotations: {}   # added to those for ingress-nginx, or in their place

node:
  data: /var/lib/agentdrive
  kubelet: /var/lib/kubelet
  port: 7404
  priorityClass: system-node-critical
  priorityQuota: true # a ResourceQuota for that class, which GKE requires
  tolerations: [{operator: Exists}]
  # The disk cache is deleted when less of node.data's disk is free. Keep it above the kubelet's eviction thresholds; 100 means no cache.
  cacheKeepFreePercent: 20
  # Memory for the drives of all sandboxes on a node, such as 2GiB. The default is an eighth of the node's, and at least 1GiB.
  mountMemory: ""
  # Of the pod that serves all mounts of a node. It has no limit on purpose.
  mounterResources: {requests: {cpu: 100m, memory: 256Mi}}

csi:
  replicas: 2
  nodeSelector: {}
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v5.3.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.9.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v1.14.0
  snapshotter: "" # default: csi-snapshotter:v8.3.0 beside the provisioner; only with the snapshot CRDs

workloads:
  namespace: "" # default: RELEASE-workloads
  # Shared images. Each is pinned to a digest until its value changes.
  images:
    blaxel/base-image: node:22-bookworm
    blaxel/node: node:22-bookworm
    blaxel/py-app: python:3.12-bookworm
  # Prefix of built images. Setting it enables builds and makes the control plane privileged.
  registry: ""
  builds: {}    # the content of builds.json: mirrors and limits
  runtimeClass: ""
  gvisor: false # whether runtimeClass is gVisor
  vm: # runs new workloads in virtual machines
    enabled: false
    image: "" # of the node agents, if `image` is not that of `make image VM=1`; upgrade both together
    emulated: false # do without KVM, which is slow and only for tests
    cpu: "" # QEMU's processor model for new machines, or host; default: Haswell-v4, whose saved memory loads on later processors
    hibernateAfter: 10m # in standby; or off
  regionLabel: ""
  nodeSelector: {}
  tolerations: []
  userNamespaces: false
  allowNetAdmin: false
  requestPercent: 25
  standbyAfter: "" # such as 15s, or off; default: 15s in a new installation, and unchanged by an upgrade
  pools: [] # pods that wait for sandboxes, such as {image: blaxel/base-image, memory: 4096, size: 5}; also region, and workspace for a built image
  podAnnotations: {karpenter.sh/do-not-disrupt: "true"} # an evicted container loses its processes, and without storageMb its files
  nameServers: [] # the nodes' name servers as CIDRs; empty opens port 53 of every address
  # Workloads reach all addresses but these. 168.63.129.16 is Azure's host endpoint.
  deniedNetworks: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, 169.254.0.0/16, 168.63.129.16/32]
  extraEgress: [] # further egress rules of the NetworkPolicy
  blockNode: true # a firewall in each pod blocks its own node, which a NetworkPolicy may exempt
  openNodePorts: [] # exceptions besides DNS, such as the port of a monitoring agent

grafanaDashboard: true
