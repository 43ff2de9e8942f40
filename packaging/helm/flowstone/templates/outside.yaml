{{- /* The Services for clients outside Kubernetes: one to bootstrap from, and one for each broker. */}}
{{- $outside := .Values.outside }}
{{- if $outside.type }}
{{- range $number := until (int (add1 .Values.replicas)) }}
{{- $host := ternary $.Release.Name (printf "%s-%d" $.Release.Name (sub $number 1)) (eq $number 0) }}
{{- $annotations := deepCopy $outside.annotations }}
{{- if eq $outside.type "LoadBalancer" }}
  {{- $_ := set $annotations "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $host $outside.domain) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "flowstone.metadata" (dict "root" $ "name" (print $host "-outside")) | nindent 2 }}
  annotations:
    {{- toYaml $annotations | nindent 4 }}
spec:
  type: {{ $outside.type }}
  {{- with $outside.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- if $number }}
  {{- /* A broker that is catching up already serves clients. */}}
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    {{- include "flowstone.brokerLabels" $ | nindent 4 }}
    {{- if $number }}
    statefulset.kubernetes.io/pod-name: {{ $host }}
    {{- end }}
  ports:
    - name: kafka
      port: 9094
      targetPort: kafka-outside
      {{- with $outside.nodePort }}
      nodePort: {{ add . $number }}
      {{- end }}
    {{- if $outside.grpc }}
    - {name: grpc, port: 7070, targetPort: grpc}
    {{- end }}
{{- end }}
{{- end }}
