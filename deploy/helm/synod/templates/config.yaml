{{- $service := printf "%s.%s.svc" .Release.Name .Release.Namespace }}
{{- /* TOML allows each table once, so the key paths go into the user's tables where those exist. */}}
{{- $config := .Values.config }}
{{- range $table, $line := dict "storage" "node_key = '/run/keys/node.key'" "backup" "key = '/run/keys/backup.key'" }}
{{- $header := printf "(?m)^[ \t]*\\[%s\\].*$" $table }}
{{- if not (regexMatch $header $config) }}
{{- $config = printf "%s\n[%s]" $config $table }}
{{- end }}
{{- $config = regexReplaceAllLiteral $header $config (printf "[%s]\n%s" $table $line) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-node
  labels:
    app.kubernetes.io/name: synod
    app.kubernetes.io/instance: {{ .Release.Name }}
data:
  node.toml: |
    [listen]
    operations = "0.0.0.0:7402"
    [advertise]
    client = "@HOST@:7400"
    peer = "@HOST@:7401"
    operations = "@HOST@:7402"
    # The names by which clients reach the service.
    names = {{ concat (list .Release.Name $service (print $service ".cluster.local")) .Values.client.names | toJson }}
    {{- $config | nindent 4 }}
