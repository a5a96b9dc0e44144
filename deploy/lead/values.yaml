# Set this to the image in your registry. deploy/container/Containerfile builds the image.
image: d-engine-lead:0.9.0
# Endpoints of a d-engine cluster that stores routing decisions and runs elections, such as
# d-engine-client.d-engine.svc:9081. If empty, the decisions are stored in the Kubernetes API.
endpoints: ""
# A unique name for this Kubernetes cluster, if several store their routing decisions in the same d-engine cluster.
scope: default
