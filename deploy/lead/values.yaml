# Set this to the image in your registry. deploy/container/Containerfile builds the image.
image: d-engine-lead:0.10.0
# Endpoints of a d-engine cluster that stores routing decisions and runs elections, such as
# d-engine-client.d-engine.svc:9081. If empty, the decisions are stored in the Kubernetes API.
endpoints: ""
# Required with endpoints: a name for this Kubernetes cluster that no other one uses with the same d-engine cluster.
scope: ""
