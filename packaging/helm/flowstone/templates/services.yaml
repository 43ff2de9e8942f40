{{- /* The addresses inside Kubernetes: one to bootstrap from, and a name for each broker. */}}
apiVersion: v1
kind: Service
metadata:
  {{- include "flowstone.metadata" (dict "root" . "name" .Release.Name) | nindent 2 }}
spec:
  selector:
    {{- include "flowstone.brokerLabels" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7070, targetPort: grpc, appProtocol: tcp}
    - {name: kafka, port: 9092, targetPort: kafka, appProtocol: tcp}
    {{- if (.Values.http).enabled }}
    - {name: http, port: 7073, targetPort: http, appProtocol: {{ ternary "http" "https" .Values.insecure }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "flowstone.metadata" (dict "root" . "name" (print .Release.Name "-brokers")) | nindent 2 }}
spec:
  clusterIP: None
  {{- /* Brokers must find each other to become ready. */}}
  publishNotReadyAddresses: true
  selector:
    {{- include "flowstone.brokerLabels" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7070, targetPort: grpc, appProtocol: tcp}
    - {name: peer, port: 7071, targetPort: peer, appProtocol: tcp}
    - {name: admin, port: 7072, targetPort: admin, appProtocol: tcp}
    - {name: kafka, port: 9092, targetPort: kafka, appProtocol: tcp}
