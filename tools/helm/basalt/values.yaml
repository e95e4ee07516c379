# Name and tag of either image that you built from tools/container/Containerfile and pushed.
image: ""
imagePullSecrets: []

# A Secret with the keys rootUser and rootPassword.
existingSecret: ""

# Neither can be changed after the first start.
nodes: 4
drivesPerNode: 1

# The volume of each drive. The storage class should provide local disks with XFS or ext4.
storage:
  size: 100Gi
  className: ""

# Several pools, in the order in which they were added. An entry can set nodes, drivesPerNode and storage, which default to the
# values above. All but one need a name, which becomes a part of their pods' names. The pool that a release had before this
# list was set must stay first and without a name. Remove an entry only after its decommission is complete.
#   - {}
#   - {name: second, nodes: 4, drivesPerNode: 8, storage: {size: 4Ti}}
pools: []

# A job creates the following after each install and upgrade. The fields are those of MinIO's chart. It deletes nothing, so
# whatever is removed from these lists stays on the server.
#   - {name: photos, policy: none, versioning: true, objectlocking: false}    # policy: none, download, upload or public
buckets: []
#   - name: read-photos
#     statements: [{effect: Allow, actions: ["s3:GetObject"], resources: ["arn:aws:s3:::photos/*"]}]
policies: []
#   - {accessKey: gallery, existingSecret: gallery, existingSecretKey: secretKey, policy: read-photos}    # or secretKey
users: []

# RuntimeDefault forbids io_uring, so the nodes use epoll, which needs more CPU. To allow io_uring, put
# tools/container/seccomp.json on every machine as /var/lib/kubelet/seccomp/basalt.json, and set
# {type: Localhost, localhostProfile: basalt.json}. Both meet the Pod Security level "restricted"; Unconfined does not.
seccompProfile:
  type: RuntimeDefault

# For HTTPS, a Secret with tls.crt, tls.key and optionally ca.crt. The certificate must also cover
# *.RELEASE-nodes.NAMESPACE.svc.CLUSTER_DOMAIN.
tlsSecret: ""
clusterDomain: cluster.local

# Environment variables (docs/reference/settings.md), for example BASALT_SITE_REGION: eu-west-1
environment: {}

# A node uses half of its memory limit unless BASALT_MEMORY is set.
resources:
  requests: {cpu: 1, memory: 4Gi}
  limits: {memory: 4Gi}

# Set to false to let nodes share a machine, for testing.
oneNodePerMachine: true
nodeSelector: {}
tolerations: []
