apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels:
    app.kubernetes.io/name: synod
    app.kubernetes.io/instance: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # A node needs a quorum to become ready, so with ordered startup the first pod would wait forever.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: synod
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: synod
        app.kubernetes.io/instance: {{ .Release.Name }}
      annotations:
        checksum/config: {{ include (print .Template.BasePath "/config.yaml") . | sha256sum }}
    spec:
      terminationGracePeriodSeconds: {{ .Values.terminationGraceSeconds }}
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: synod
                    app.kubernetes.io/instance: {{ .Release.Name }}
      containers:
        - name: node
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # The pod with ordinal 0 bootstraps the cluster, once.
          command: ["/bin/sh", "-c"]
          args:
            - |
              case $POD in *-0) export SYNOD_BOOTSTRAP=yes ;; esac
              export SYNOD_HOST="$POD.$SERVICE" SYNOD_JOIN_FILE=/run/join/token
              exec /usr/local/bin/synod-node start
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: SERVICE
              value: "{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc"
          ports:
            - { name: client, containerPort: 7400, protocol: TCP }
            - { name: client-udp, containerPort: 7400, protocol: UDP }
            - { name: peer, containerPort: 7401, protocol: TCP }
            - { name: operations, containerPort: 7402, protocol: TCP }
          # Allow ten minutes to bootstrap, join or catch up.
          startupProbe:
            httpGet: { path: /livez, port: operations }
            periodSeconds: 5
            failureThreshold: 120
          # A restarted node is ready once its shards have leaders, which paces a rolling update.
          readinessProbe:
            httpGet: { path: /readyz, port: operations }
            periodSeconds: 5
            failureThreshold: 2
          livenessProbe:
            httpGet: { path: /livez, port: operations }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              exec:
                command: ["/usr/local/bin/synod-node", "drain"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/synod }
            - { name: config, mountPath: /etc/synod, readOnly: true }
            - { name: run, mountPath: /run/synod }
            - { name: join, mountPath: /run/join, readOnly: true }
            - { name: keys, mountPath: /run/keys, readOnly: true }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name }}-node
        - name: run
          emptyDir:
            medium: Memory
        - name: join
          secret:
            secretName: {{ .Values.join.secret }}
            optional: true
        - name: keys
          secret:
            secretName: {{ .Values.keys.secret }}
            defaultMode: 0440
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- if .Values.storage.class }}
        storageClassName: {{ .Values.storage.class }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
