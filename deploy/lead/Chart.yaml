# helm install lead deploy/lead --namespace lead --create-namespace --set image=REGISTRY/d-engine-lead:0.10.0
apiVersion: v2
name: d-engine-lead
description: Routes traffic to the one active replica
type: application
version: 0.10.0
appVersion: 0.10.0
