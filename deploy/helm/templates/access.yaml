{{- /*
No default secures a release, because it would also apply to the upgrade of an open one, whose pods and clients would
then be locked out. So the values must choose.
*/}}
{{- $ways := `Choose one of these ways, which docs/operating/kubernetes.md explains:
  - Client certificates without cert-manager: run "d-engine init --kubernetes NAME.NAMESPACE", and follow its steps.
  - Client certificates from cert-manager: --set tls.enabled=true,tls.clientAuth=required
  - Passwords, with TLS from cert-manager: --set tls.enabled=true,auth.enabled=true,auth.existingSecret=SECRET
  - An open cluster, in which every pod can read and write all keys: --set insecure=true
To upgrade a running cluster that is open, set insecure=true, and secure it afterwards without downtime.` }}
{{- $ways = replace "NAME.NAMESPACE" (printf "%s.%s" (include "d-engine.name" .) .Release.Namespace) $ways }}
{{- if .Values.insecure }}
{{- else if not .Values.tls.enabled }}
{{- fail (print "d-engine requires TLS and credentials, but tls.enabled is false. " $ways) }}
{{- else if not (or .Values.auth.enabled (eq .Values.tls.clientAuth "required")) }}
{{- fail (print "d-engine requires credentials, but auth.enabled is false and tls.clientAuth is not required. " $ways) }}
{{- end }}
{{- /* Helm lists kinds only if it has asked a cluster, which `helm template` does not. */}}
{{- $has := .Capabilities.APIVersions }}
{{- $lacksCertManager := and ($has.Has "apps/v1/StatefulSet") (not ($has.Has "cert-manager.io/v1")) }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) $lacksCertManager }}
{{- fail (print "tls.existingSecret is empty, and cert-manager is not installed. " $ways) }}
{{- end }}
