{{- /*
The Jobs that run files/hook.sh. A broker is decommissioned only after the StatefulSet has shrunk: that cannot be
undone, and the upgrade may still fail after the drain.
*/}}
{{- $hooks := list
  (dict "step" "check" "events" "pre-install,pre-upgrade")
  (dict "step" "drain" "events" "pre-upgrade,pre-rollback")
  (dict "step" "decommission" "events" "post-upgrade,post-rollback")
}}
{{- $autopilot := include "flowstone.autopilot" . }}
{{- if $autopilot }}
  {{- $hooks = append $hooks (dict "step" "autopilot" "events" "post-install,post-upgrade,post-rollback") }}
{{- end }}
{{- range $weight, $hook := $hooks }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "flowstone.metadata" (dict "root" . "name" (printf "%s-%s" .Release.Name $hook.step)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hook.events }}
    helm.sh/hook-weight: {{ quote $weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "flowstone.releaseLabels" . | nindent 8 }}
        app.kubernetes.io/component: hook
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "flowstone.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: {{ $hook.step }}
          {{- include "flowstone.container" (dict "root" . "script" "hook.sh") | nindent 10 }}
          args: [{{ $hook.step }}]
          env:
            - name: RELEASE
              value: {{ quote .Release.Name }}
            - name: REPLICAS
              value: {{ int .Values.replicas | quote }}
            - name: BROKERS_DOMAIN
              value: {{ include "flowstone.brokersDomain" . }}
            - name: FLOWSTONE_SERVER
              value: {{ include "flowstone.seeds" (dict "root" . "port" 7070) }}
            {{- with .Values.adminSecret }}
            - name: FLOWSTONE_CA
              value: /etc/flowstone/tls/ca.crt
            - name: FLOWSTONE_USER
              valueFrom: {secretKeyRef: {name: {{ quote . }}, key: username}}
            - name: FLOWSTONE_PASSWORD_FILE
              value: /etc/flowstone/admin/password
            {{- end }}
            {{- if eq $hook.step "autopilot" }}
            - name: AUTOPILOT
              value: {{ quote $autopilot }}
            {{- else if eq $hook.step "check" }}
            - name: REQUIRE_HEALTHY
              value: {{ quote .Values.requireHealthy }}
            {{- /* The last broker, so that a certificate without a wildcard is noticed before the cluster outgrows it. */}}
            - name: POD_NAME
              value: {{ .Release.Name }}-{{ sub .Values.replicas 1 }}
            {{- include "flowstone.configuration" . | trim | nindent 12 }}
            {{- end }}
          resources:
            {{- include "flowstone.smallResources" . | nindent 12 }}
          volumeMounts:
            {{- with include "flowstone.loginMounts" . | trim }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- include "flowstone.volumeMounts" . | trim | nindent 12 }}
      volumes:
        {{- include "flowstone.volumes" . | trim | nindent 8 }}
{{- end }}
{{- end }}
