apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-node
  labels:
    app.kubernetes.io/name: synod
    app.kubernetes.io/instance: {{ .Release.Name }}
data:
  node.toml: |
    {{- .Values.config | nindent 4 }}
