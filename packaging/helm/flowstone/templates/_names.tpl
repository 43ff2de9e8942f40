{{/* Names, addresses and labels that several objects share. */}}

{{/* Domain of the headless Service. Broker N is RELEASE-N in it. */}}
{{- define "flowstone.brokersDomain" -}}
{{ .Release.Name }}-brokers.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The first `voters` brokers with `port`, separated by commas. Growing does not change them, and so restarts nothing. */}}
{{- define "flowstone.seeds" -}}
{{- range $id := until (int (min (.root.Values.voters | default 3) .root.Values.replicas)) -}}
{{ if $id }},{{ end }}{{ $.root.Release.Name }}-{{ $id }}.{{ include "flowstone.brokersDomain" $.root }}:{{ $.port }}
{{- end -}}
{{- end }}

{{/* URL of the HTTP port inside Kubernetes. */}}
{{- define "flowstone.httpUrl" -}}
{{ ternary "http" "https" .Values.insecure }}://{{ .Release.Name }}.{{ .Release.Namespace }}.svc:7073
{{- end }}

{{- define "flowstone.releaseLabels" -}}
app.kubernetes.io/name: flowstone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "flowstone.brokerLabels" -}}
{{ include "flowstone.releaseLabels" . }}
app.kubernetes.io/component: broker
{{- end }}

{{/* `metadata` of an object, from `root` and `name`. It ends with the labels, so that more can follow. */}}
{{- define "flowstone.metadata" -}}
name: {{ .name | quote }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "flowstone.releaseLabels" .root | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}
