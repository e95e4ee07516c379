apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
spec:
  selector: {{- include "basalt.labels" . | nindent 4 }}
  ports:
    - {name: s3, port: 9000}
    - {name: console, port: 9001}
---
# DNS names that let the nodes find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "basalt.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "basalt.labels" . | nindent 4 }}
  ports:
    - {name: s3, port: 9000}
