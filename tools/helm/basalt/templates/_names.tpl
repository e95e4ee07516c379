{{- define "basalt.labels" -}}
app.kubernetes.io/name: basalt
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "basalt.scheme" -}}
{{ if .Values.tlsSecret }}https{{ else }}http{{ end }}
{{- end }}

{{/* All drives in one argument, so that they form one pool. */}}
{{- define "basalt.drives" -}}
{{- if gt (int .Values.nodes) 1 -}}
{{ include "basalt.scheme" . }}://{{ .Release.Name }}-{{ printf "{0...%d}" (sub .Values.nodes 1) -}}
.{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:9000
{{- end -}}
/drives/{{ if gt (int .Values.drivesPerNode) 1 }}{{ printf "{0...%d}" (sub .Values.drivesPerNode 1) }}{{ else }}0{{ end }}
{{- end }}
