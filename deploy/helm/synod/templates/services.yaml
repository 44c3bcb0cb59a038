# Peer discovery. Includes nodes that are not ready, or the cluster could never form.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels:
    app.kubernetes.io/name: synod
    app.kubernetes.io/instance: {{ .Release.Name }}
    synod/scrape: "yes"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: synod
    app.kubernetes.io/instance: {{ .Release.Name }}
  ports:
    - { name: client, port: 7400, protocol: TCP }
    - { name: client-udp, port: 7400, protocol: UDP }
    - { name: peer, port: 7401, protocol: TCP }
    - { name: operations, port: 7402, protocol: TCP }
---
# The client service. Routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    app.kubernetes.io/name: synod
    app.kubernetes.io/instance: {{ .Release.Name }}
  {{- with .Values.client.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.client.type }}
  {{- if eq .Values.client.type "LoadBalancer" }}
  # Preserves client addresses. Otherwise all clients would share the rate limits of one address.
  externalTrafficPolicy: Local
  {{- end }}
  selector:
    app.kubernetes.io/name: synod
    app.kubernetes.io/instance: {{ .Release.Name }}
  ports:
    - { name: client, port: 7400, protocol: TCP }
    - { name: client-udp, port: 7400, protocol: UDP }
    # The default HTTPS port, which browsers and ACME validation use.
    - { name: https, port: 443, targetPort: client, protocol: TCP }
    - { name: https-udp, port: 443, targetPort: client-udp, protocol: UDP }
