{{- $name := print .Release.Name "-csi" }}
{{- $self := list . "csi" }}
{{- $snapshots := .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1/VolumeSnapshotClass" }}
{{- $sidecars := dict "provisioner" (list "--feature-gates=Topology=false") "attacher" list "resizer" (list "--handle-volume-inuse-error=false") }}
{{- $images := deepCopy .Values.csi }}
{{- if $snapshots }}
{{- $_ := set $sidecars "snapshotter" list }}
{{- $_ = set $images "snapshotter" ($images.snapshotter | default (print (dir $images.provisioner) "/csi-snapshotter:v8.3.0")) }}
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: agentdrive
driver: csi.agentdrive
deletionPolicy: Delete
---
{{- end }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.agentdrive
spec:
  attachRequired: true # detaching is what fences a node
  # The driver applies fsGroup itself; this keeps the kubelet off drives on nodes with an older one.
  fsGroupPolicy: ReadWriteOnceWithFSType
  volumeLifecycleModes: [Persistent]
{{- range list "drive" "volume" }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: agentdrive-{{ . }}
provisioner: csi.agentdrive
parameters: {type: {{ . }}}
allowVolumeExpansion: true
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
  {{- if $snapshots }}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
{{- range list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ . }}Binding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ . }}, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }}}]
{{- end }}
---
{{ include "budget" $self }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  replicas: {{ .Values.csi.replicas }}
  selector:
    matchLabels: {{- include "selector" $self | nindent 6 }}
  template:
    metadata:
      labels: {{- include "selector" $self | nindent 8 }}
    spec:
      {{- include "pod" . | nindent 6 }}
      {{- include "spread" $self | nindent 6 }}
      serviceAccountName: {{ $name }}
      nodeSelector: {{ toJson .Values.csi.nodeSelector }}
      containers:
        - name: csi
          {{- include "container" . | nindent 10 }}
          args: [csi, --check-volumes, "--endpoint=unix:///csi/csi.sock", --data=/csi/data]
          {{- include "unprivileged" . | nindent 10 }}
          resources: {requests: {cpu: 10m, memory: 32Mi}}
          volumeMounts:
            {{- include "keyMount" . | nindent 12 }}
            - {name: socket, mountPath: /csi}
        {{- range $sidecar, $args := $sidecars }}
        - name: {{ $sidecar }}
          image: {{ get $images $sidecar }}
          args: {{ concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=60s") $args | toJson }}
          {{- include "unprivileged" $ | nindent 10 }}
          resources: {requests: {cpu: 5m, memory: 32Mi}}
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- end }}
      volumes:
        {{- include "keyVolume" . | nindent 8 }}
        - {name: socket, emptyDir: {}}
