{{/* The parts of a pod that the brokers, the hooks and the copiers share. */}}

{{- define "flowstone.pod" -}}
automountServiceAccountToken: false
{{- /* Otherwise a Service named flowstone would set variables that begin with FLOWSTONE_. */}}
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ toYaml (dict $key .) }}
{{- end }}
{{- end }}
{{- end }}

{{/* A container that runs the file `script` of the chart. Kubernetes would replace $$ and $(VARIABLE) in it. */}}
{{- define "flowstone.container" -}}
image: {{ .root.Values.image | quote }}
imagePullPolicy: {{ .root.Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
command:
  - sh
  - -c
  - |
    {{- .root.Files.Get (print "files/" .script) | trim | nindent 4 }}
  - {{ .script }}
{{- end }}

{{/* Resources of a container that runs a few commands. */}}
{{- define "flowstone.smallResources" -}}
requests: {cpu: 50m, memory: 64Mi}
limits: {memory: 512Mi}
{{- end }}

{{/* A broker's configuration, as variables. POD_NAME must be defined before them. */}}
{{- define "flowstone.configuration" -}}
{{- $outside := .Values.outside }}
{{- $host := printf "$(POD_NAME).%s" (include "flowstone.brokersDomain" .) }}
{{- $outsideHost := printf "$(POD_NAME).%s" $outside.domain }}
{{- /* The data is in a folder of the volume, because the broker cannot make the volume's root private. */}}
{{- $keys := dict
  "node.data_dir" "/var/lib/flowstone/data"
  "listen.client" "0.0.0.0:7070"
  "listen.peer" "0.0.0.0:7071"
  "listen.admin" "0.0.0.0:7072"
  "listen.kafka" "inside=0.0.0.0:9092"
  "advertise.client" (printf "%s:7070" (ternary $outsideHost $host $outside.grpc))
  "advertise.peer" (printf "%s:7071" $host)
  "advertise.admin" (printf "%s:7072" $host)
  "advertise.kafka" (printf "inside=%s:9092" $host)
  "cluster.seeds" (include "flowstone.seeds" (dict "root" . "port" 7071))
}}
{{- if $outside.type }}
  {{- $_ := set $keys "listen.kafka" "inside=0.0.0.0:9092,outside=0.0.0.0:9094" }}
  {{- /* With node ports, broker.sh replaces the last port. */}}
  {{- $_ := set $keys "advertise.kafka" (printf "inside=%s:9092,outside=%s:9094" $host $outsideHost) }}
{{- end }}
{{- /* The parentheses are for `helm upgrade --reuse-values` from a chart that had no `http`. */}}
{{- if (.Values.http).enabled }}
  {{- $_ := set $keys "listen.http" "0.0.0.0:7073" }}
  {{- $_ := set $keys "advertise.http" (append (.Values.http.urls | default list) (include "flowstone.httpUrl" .) | join ",") }}
{{- end }}
{{- $archive := .Values.archive | default dict }}
{{- if $archive.claim }}
  {{- $_ := set $keys "archive.url" "/var/lib/flowstone-archive" }}
{{- else if $archive.url }}
  {{- range $key, $value := pick $archive "url" "endpoint" "region" }}
    {{- if $value }}{{ $_ := set $keys (print "archive." $key) $value }}{{ end }}
  {{- end }}
  {{- with $archive.kmsKey }}{{ $_ := set $keys "archive.kms_key" . }}{{ end }}
  {{- if $archive.virtualHosted }}{{ $_ := set $keys "archive.virtual_hosted" "true" }}{{ end }}
  {{- $_ := set $keys "archive.credentials" (ternary "platform" "/etc/flowstone/archive/credentials" (empty $archive.credentialsSecret)) }}
{{- end }}
{{- if .Values.insecure }}
  {{- $_ := set $keys "security.insecure" "true" }}
{{- else }}
  {{- $_ := set $keys "tls.certificate" "/etc/flowstone/tls/tls.crt" }}
  {{- $_ := set $keys "tls.key" "/etc/flowstone/tls/tls.key" }}
  {{- $_ := set $keys "tls.ca" "/etc/flowstone/tls/ca.crt" }}
  {{- $_ := set $keys "tls.peer_names" (printf "*.%s" (include "flowstone.brokersDomain" .)) }}
{{- end }}
{{- if .Values.clientCaSecret }}
  {{- $_ := set $keys "tls.client_ca" "/etc/flowstone/client-ca/ca.crt" }}
{{- end }}
{{- range $key, $value := .Values.config }}
  {{- /* Without toJson, 1000000 would become 1e+06. */}}
  {{- $_ := set $keys $key (ternary $value (toJson $value) (kindIs "string" $value) | replace "$" "$$") }}
{{- end }}
{{- range $key, $value := $keys }}
{{- $parts := splitn "." 2 $key }}
- name: {{ printf "FLOWSTONE_%s__%s" $parts._0 $parts._1 | replace "." "_" | upper }}
  value: {{ quote $value }}
{{- end }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The value `autopilot`, or nothing. YAML reads `on` and `off` without quotes as true and false. */}}
{{- define "flowstone.autopilot" -}}
{{- $mode := .Values.autopilot }}
{{- if kindIs "bool" $mode }}{{ ternary "on" "off" $mode }}{{ else }}{{ $mode | default "" }}{{ end }}
{{- end }}

{{/* The value `affinity`, with the rule of `oneBrokerPerNode` added to it. */}}
{{- define "flowstone.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if .Values.oneBrokerPerNode }}
  {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
  {{- $brokers := dict "matchLabels" (include "flowstone.brokerLabels" . | fromYaml) }}
  {{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $brokers }}
  {{- $apart := $affinity.podAntiAffinity | default dict }}
  {{- $_ := set $apart $required (append (get $apart $required | default list) $rule) }}
  {{- $_ := set $affinity "podAntiAffinity" $apart }}
{{- end }}
{{- with $affinity }}{{ toYaml . }}{{ end }}
{{- end }}

{{/* The Secrets that are set, as JSON: the name of each under its folder in /etc/flowstone. */}}
{{- define "flowstone.secrets" -}}
{{- $all := dict
  "tls" .Values.tlsSecret
  "client-ca" .Values.clientCaSecret
  "admin" .Values.adminSecret
  "prometheus" .Values.prometheus.loginSecret
}}
{{- range $folder, $name := $all }}
  {{- if not $name }}{{ $_ := unset $all $folder }}{{ end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{- define "flowstone.volumes" -}}
{{- $login := list "username" "password" }}
{{- $keys := dict "tls" (list "tls.crt" "tls.key" "ca.crt") "client-ca" (list "ca.crt") "admin" $login "prometheus" $login }}
{{- range $folder, $name := include "flowstone.secrets" . | fromJson }}
- name: {{ $folder }}
  secret:
    secretName: {{ quote $name }}
    defaultMode: 288 # 0440
    {{- /* A missing key is reported by name, and other keys, such as that of a CA, stay out of the pod. */}}
    items:
      {{- range get $keys $folder }}
      - {key: {{ . }}, path: {{ . }}}
      {{- end }}
{{- end }}
{{- with (.Values.archive).credentialsSecret }}
- name: archive
  secret:
    secretName: {{ quote . }}
    defaultMode: 288 # 0440
    items: [{key: credentials, path: credentials}]
{{- end }}
{{- with (.Values.archive).claim }}
- name: archive
  persistentVolumeClaim: {claimName: {{ quote . }}}
{{- end }}
{{- with .Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The Secrets with passwords. A broker's own container does not mount them. */}}
{{- define "flowstone.loginMounts" -}}
{{- range $folder, $_ := pick (include "flowstone.secrets" . | fromJson) "admin" "prometheus" }}
- {name: {{ $folder }}, mountPath: /etc/flowstone/{{ $folder }}, readOnly: true}
{{- end }}
{{- end }}

{{- define "flowstone.volumeMounts" -}}
{{- range $folder, $_ := omit (include "flowstone.secrets" . | fromJson) "admin" "prometheus" }}
- {name: {{ $folder }}, mountPath: /etc/flowstone/{{ $folder }}, readOnly: true}
{{- end }}
{{- if (.Values.archive).credentialsSecret }}
- {name: archive, mountPath: /etc/flowstone/archive, readOnly: true}
{{- else if (.Values.archive).claim }}
- {name: archive, mountPath: /var/lib/flowstone-archive}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}
