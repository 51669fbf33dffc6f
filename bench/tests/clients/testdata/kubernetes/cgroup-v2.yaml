# Changes to values.yaml for an emulated node2. It runs all that uses cgroups: the workloads, and the control plane's builds.
metaserver: {replicas: 1}
chunkserver: {replicas: 1, envFrom: [], credentialsSecret: ""}
controlplane: {replicas: 1, nodeSelector: {kubernetes.io/hostname: node2}, envFrom: []}
workloads:
  images: {blaxel/base-image: 10.99.0.1:5000/pause:1, blaxel/node: 10.99.0.1:5000/pause:1, blaxel/py-app: 10.99.0.1:5000/pause:1}
  regionLabel: ""
  nodeSelector: {kubernetes.io/hostname: node2}
  pools: []
