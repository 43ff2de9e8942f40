{{- /* Lets Kubernetes evict one broker at a time, and the next only when the last is in sync again. */}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "flowstone.metadata" (dict "root" . "name" .Release.Name) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "flowstone.brokerLabels" . | nindent 6 }}
