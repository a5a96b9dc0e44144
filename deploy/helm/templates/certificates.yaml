{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "d-engine.name" . }}
{{- if not .Values.tls.certManager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "d-engine.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "d-engine.metadata" (list . "-ca") | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 87600h0m0s
  # With the same key, a renewed CA still verifies the certificates that it has issued.
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Never
  issuerRef:
    name: {{ $name }}-self-signed
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "d-engine.metadata" (list . "-ca") | nindent 2 }}
spec:
  ca:
    secretName: {{ $name }}-ca
---
{{- end }}
# One certificate for all pods, so that scaling needs no new one. Nodes reload it when it is renewed.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "d-engine.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "d-engine.tlsSecret" . | quote }}
  dnsNames:
    - {{ include "d-engine.peerName" . | quote }}
    - {{ printf "*.%s.%s.svc" $name .Release.Namespace | quote }}
    - {{ include "d-engine.clientHost" . | quote }}
    - {{ printf "%s-client.%s" $name .Release.Namespace | quote }}
    - {{ $name }}-client
    {{- range .Values.tls.certManager.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    encoding: PKCS8
    rotationPolicy: Always
  issuerRef: {{ .Values.tls.certManager.issuerRef | default (dict "name" (print $name "-ca")) | toJson }}
{{- end }}
