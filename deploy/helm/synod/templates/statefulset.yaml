{{- $config := fromToml .Values.config }}
{{- with $config.Error }}{{ fail (print "config is not valid TOML: " .) }}{{ end }}
{{- $service := printf "%s.%s.svc" .Release.Name .Release.Namespace }}
{{- $host := printf "$(POD).%s-nodes.%s.svc" .Release.Name .Release.Namespace }}
{{- /* The keys that the chart sets, unless `config` or `env` does. */}}
{{- $keys := dict "listen.operations" "0.0.0.0:7402" "storage.node_key" "/run/keys/node.key" "backup.key" "/run/keys/backup.key" }}
{{- range $name, $port := dict "client" 7400 "peer" 7401 "operations" 7402 }}
{{- $_ := set $keys (print "advertise." $name) (printf "%s:%d" $host $port) }}
{{- end }}
{{- $_ := set $keys "advertise.zone" "$(ZONE)" }}
{{- $names := concat (list .Release.Name $service (print $service ".cluster.local")) .Values.client.names (dig "advertise" "names" list $config) }}
{{- $ownVariables := list }}
{{- range .Values.env }}{{ $ownVariables = append $ownVariables .name }}{{ end }}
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
    # With this, a pod that is deleted during an update returns with the new settings.
    rollingUpdate: { partition: 0 }
  selector:
    matchLabels:
      app.kubernetes.io/name: synod
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: synod
        app.kubernetes.io/instance: {{ .Release.Name }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ .Values.zoneSpread.topologyKey }}
          whenUnsatisfiable: {{ .Values.zoneSpread.whenUnsatisfiable }}
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: synod
              app.kubernetes.io/instance: {{ .Release.Name }}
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
              {{- if .Values.maintenance }}
              trap exit TERM; sleep infinity & wait
              {{- end }}
              case $POD in *-0) export SYNOD_BOOTSTRAP=yes ;; esac
              {{- range $number, $zone := .Values.zones }}
              case $POD in *-{{ $number }}) export SYNOD__ADVERTISE__ZONE={{ squote $zone }} ;; esac
              {{- end }}
              exec /usr/local/bin/synod-node start
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - { name: SYNOD_JOIN_FILE, value: /run/join/token }
            {{- if not (has "SYNOD__ADVERTISE__NAMES" $ownVariables) }}
            - { name: SYNOD__ADVERTISE__NAMES, value: {{ $names | uniq | toJson | quote }} }
            {{- end }}
            {{- range $key, $value := $keys }}
            {{- $path := splitList "." $key }}
            {{- $name := print "SYNOD__" (join "__" $path | upper) }}
            {{- if not (or (dig (first $path) (last $path) "" $config) (has $name $ownVariables)) }}
            - { name: {{ $name }}, value: {{ quote $value }} }
            {{- end }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: client, containerPort: 7400, protocol: TCP }
            - { name: client-udp, containerPort: 7400, protocol: UDP }
            - { name: peer, containerPort: 7401, protocol: TCP }
            - { name: operations, containerPort: 7402, protocol: TCP }
          # A restarted node is ready once its shards have leaders and all other nodes have found it,
          # which paces a rolling update.
          readinessProbe:
            httpGet: { path: /readyz, port: operations }
            periodSeconds: 5
            failureThreshold: 2
          {{- if not .Values.maintenance }}
          # Allow ten minutes to bootstrap, join or catch up.
          startupProbe:
            httpGet: { path: /livez, port: operations }
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { path: /livez, port: operations }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              exec:
                command: ["/usr/local/bin/synod-node", "drain"]
          {{- end }}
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
            - { name: scratch, mountPath: /tmp }
            - { name: join, mountPath: /run/join, readOnly: true }
            - { name: keys, mountPath: /run/keys, readOnly: true }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name }}-node
        # On disk, because `synod backup verify` rebuilds a backup there.
        - name: scratch
          emptyDir: {}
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
