{{- /* A Deployment for each copier, and a ConfigMap with its file. */}}
{{- range $name, $copier := .Values.copiers }}
{{- if $copier }}
{{- with $ }}
{{- $it := dict "root" . "name" $name }}
{{- $object := dict "root" . "name" (printf "%s-copier-%s" .Release.Name $name) }}
{{- $file := include "flowstone.copierFile" $it | trim }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "flowstone.metadata" $object | nindent 2 }}
data:
  copier.toml: |
    {{- $file | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "flowstone.metadata" $object | nindent 2 }}
spec:
  replicas: {{ dig "replicas" 1 $copier | int }}
  {{- /* Copiers of one mirror must have the same file, so the old ones stop first. */}}
  strategy:
    type: Recreate
  {{- /* A copier whose login is refused exits soon after its start. It must not count as available before. */}}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "flowstone.copierLabels" $it | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "flowstone.copierLabels" $it | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- /* A copier reads its file only at its start. */}}
        flowstone/file: {{ sha256sum $file | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "flowstone.pod" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "flowstone.copierLabels" $it | nindent 14 }}
      containers:
        - name: copier
          {{- include "flowstone.container" (dict "root" . "script" "copier.sh") | nindent 10 }}
          {{- with .Values.extraEnv }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 7080}
          {{- /* The probes ask only whether the process answers. A restart would not bring back a source that is down. */}}
          {{- range $probe, $failures := dict "startupProbe" 60 "readinessProbe" 3 "livenessProbe" 12 }}
          {{ $probe }}:
            httpGet: {path: /metrics, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: {{ $failures }}
          {{- end }}
          resources:
            {{- $copier.resources | default (dict "requests" (dict "cpu" "250m" "memory" "512Mi")) | toYaml | nindent 12 }}
          volumeMounts:
            - {name: copier, mountPath: /etc/flowstone/copier, readOnly: true}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /etc/flowstone/tls, readOnly: true}
            {{- end }}
            {{- range $number, $secret := $copier.secrets }}
            - {name: secret-{{ $number }}, mountPath: /etc/flowstone/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
      volumes:
        - name: copier
          configMap: {name: {{ quote $object.name }}}
        {{- with .Values.tlsSecret }}
        {{- /* The brokers' key stays out of the pod. */}}
        - name: tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
            items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
        {{- range $number, $secret := $copier.secrets }}
        - name: secret-{{ $number }}
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 288 # 0440
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
