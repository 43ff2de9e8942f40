{{- /* The brokers. The pod RELEASE-N is broker N. */}}
{{- $scheme := ternary "HTTP" "HTTPS" .Values.insecure }}
{{- /* `helm upgrade --reuse-values` from an earlier chart has no such value, and `default` would replace 0. */}}
{{- $stopWait := ternary 300 (int .Values.stopWaitSeconds) (kindIs "invalid" .Values.stopWaitSeconds) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "flowstone.metadata" (dict "root" . "name" .Release.Name) | nindent 2 }}
  {{- /* The next upgrade compares its values with these. */}}
  annotations:
    flowstone/replicas: {{ int .Values.replicas | quote }}
    flowstone/insecure: {{ quote .Values.insecure }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ .Release.Name }}-brokers
  {{- /* No broker is ready without the others, so all must start at once. Updates still go one by one. */}}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    {{- /* Without a partition, a pod that is replaced during an update may come back with the old release. */}}
    rollingUpdate:
      partition: {{ int .Values.updatePartition }}
  selector:
    matchLabels:
      {{- include "flowstone.brokerLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "flowstone.brokerLabels" . | nindent 8 }}
        {{- with mergeOverwrite (dict) (.Values.podLabels | default dict) (.Values.brokerLabels | default dict) }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with mergeOverwrite (dict) (.Values.podAnnotations | default dict) (.Values.brokerAnnotations | default dict) }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "flowstone.pod" . | nindent 6 }}
      serviceAccountName: {{ .Release.Name | quote }}
      {{- /* stop.sh asks once, and then waits. The broker itself needs up to 10 seconds. */}}
      terminationGracePeriodSeconds: {{ add $stopWait 45 }}
      {{- with include "flowstone.affinity" . }}
      affinity:
        {{- . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.rackLabel | default "topology.kubernetes.io/zone" | quote }}
          maxSkew: 1
          whenUnsatisfiable: {{ if .Values.rackLabel }}DoNotSchedule{{ else }}ScheduleAnyway{{ end }}
          labelSelector:
            matchLabels:
              {{- include "flowstone.brokerLabels" . | nindent 14 }}
      {{- if or .Values.adminSecret .Values.rackLabel }}
      initContainers:
      {{- end }}
      {{- if .Values.adminSecret }}
        - name: users
          {{- include "flowstone.container" (dict "root" . "script" "users.sh") | nindent 10 }}
          env:
            - name: BROKER_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
          resources:
            {{- include "flowstone.smallResources" . | nindent 12 }}
          volumeMounts:
            - {name: flowstone-users, mountPath: /run/users}
            {{- include "flowstone.loginMounts" . | trim | nindent 12 }}
      {{- end }}
      {{- with .Values.rackLabel }}
        - name: rack
          {{- include "flowstone.container" (dict "root" $ "script" "rack.sh") | nindent 10 }}
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: RACK_LABEL
              value: {{ quote . }}
          resources:
            {{- include "flowstone.smallResources" $ | nindent 12 }}
          volumeMounts:
            - {name: rack, mountPath: /run/rack}
            - {name: api, mountPath: /run/api, readOnly: true}
      {{- end }}
      containers:
        - name: broker
          {{- include "flowstone.container" (dict "root" . "script" "broker.sh") | nindent 10 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: FLOWSTONE_NODE__ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: FLOWSTONE_SERVER
              value: unix:/var/lib/flowstone/data/admin.sock
            {{- if $stopWait }}
            - name: STOP_WAIT_SECONDS
              value: {{ quote $stopWait }}
            {{- end }}
            {{- with .Values.outside.nodePort }}
            - name: OUTSIDE_NODE_PORT
              value: {{ int . | quote }}
            {{- end }}
            {{- include "flowstone.configuration" . | trim | nindent 12 }}
          ports:
            - {name: grpc, containerPort: 7070}
            - {name: peer, containerPort: 7071}
            - {name: admin, containerPort: 7072}
            - {name: kafka, containerPort: 9092}
            {{- if (.Values.http).enabled }}
            - {name: http, containerPort: 7073}
            {{- end }}
            {{- if .Values.outside.type }}
            - {name: kafka-outside, containerPort: 9094}
            {{- end }}
          {{- if $stopWait }}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    {{- .Files.Get "files/stop.sh" | trim | nindent 20 }}
          {{- end }}
          {{- /* /readyz waits until the broker's replicas are in sync. That can take hours, so it restarts nothing. */}}
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 5
            {{- /* Under the policy Parallel, many versions of Kubernetes ignore a StatefulSet's minReadySeconds. */}}
            successThreshold: {{ add 1 (div (add (int .Values.minReadySeconds) 4) 5) }}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          startupProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/flowstone}
            {{- if .Values.adminSecret }}
            - {name: flowstone-users, mountPath: /run/users}
            {{- end }}
            {{- if .Values.rackLabel }}
            - {name: rack, mountPath: /run/rack, readOnly: true}
            {{- end }}
            {{- include "flowstone.volumeMounts" . | trim | nindent 12 }}
      volumes:
        {{- include "flowstone.volumes" . | trim | nindent 8 }}
        {{- if .Values.adminSecret }}
        - name: flowstone-users
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        {{- end }}
        {{- if .Values.rackLabel }}
        - name: rack
          emptyDir: {sizeLimit: 1Mi}
        {{- /* Only the init container gets this token. */}}
        - name: api
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap:
                  name: kube-root-ca.crt
                  items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.volumeSize }}
