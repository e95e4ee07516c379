{{- if and (eq .Values.seccompProfile.type "Localhost") (not .Values.seccompProfile.localhostProfile) }}
{{- fail "seccompProfile.localhostProfile must name a profile in /var/lib/kubelet/seccomp, such as basalt.json" }}
{{- end }}
{{- $pools := include "basalt.pools" . | fromJsonArray }}
{{- range $pool := $pools }}
{{- $drives := until (int $pool.drivesPerNode) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $pool.statefulSet }}
  labels: {{- include "basalt.poolLabels" (list $ $pool) | nindent 4 }}
spec:
  serviceName: {{ $.Release.Name }}-nodes
  replicas: {{ int $pool.nodes }}
  # A first start needs all nodes at once.
  podManagementPolicy: Parallel
  minReadySeconds: 30
  selector:
    matchLabels: {{- include "basalt.poolLabels" (list $ $pool) | nindent 6 }}
  template:
    metadata:
      labels: {{- include "basalt.poolLabels" (list $ $pool) | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # Service links would add environment variables that begin with BASALT_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
      nodeSelector: {{ toJson $.Values.nodeSelector }}
      tolerations: {{ toJson $.Values.tolerations }}
      {{- if $.Values.oneNodePerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "basalt.labels" $ | nindent 18 }}
      {{- end }}
      securityContext: {{- include "basalt.podSecurity" $ | nindent 8 }}
      containers:
        - name: basalt
          image: {{ required "image must name the image that you have built" $.Values.image | quote }}
          args:
            - server
            - --console-address=:9001
            {{- if $.Values.tlsSecret }}
            - --certs-dir=/certs
            {{- end }}
            {{- range $pools }}
            - {{ quote .argument }}
            {{- end }}
          env:
            {{- include "basalt.rootCredentials" $ | nindent 12 }}
            {{- range $name, $value := $.Values.environment }}
            - {name: {{ $name }}, value: {{ quote $value }}}
            {{- end }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: console, containerPort: 9001}
          # No liveness probe: a node returns 503 while it waits for its peers, and restarting it would not help.
          readinessProbe:
            httpGet: {path: /minio/health/ready, port: s3, scheme: {{ include "basalt.scheme" $ | upper }}}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $.Values.resources }}
          securityContext: {{ include "basalt.containerSecurity" $ }}
          volumeMounts:
            {{- range $drives }}
            - {name: drive-{{ . }}, mountPath: /drives/{{ . }}}
            {{- end }}
            - {name: spool, mountPath: /var/tmp}
            {{- if $.Values.tlsSecret }}
            - {name: certs, mountPath: /certs, readOnly: true}
            {{- end }}
      volumes:
        - {name: spool, emptyDir: {}}
      {{- with $.Values.tlsSecret }}
        - name: certs
          projected:
            sources:
              - secret:
                  name: {{ quote . }}
                  items:
                    - {key: tls.crt, path: public.crt}
                    - {key: tls.key, path: private.key}
              - secret:
                  name: {{ quote . }}
                  optional: true
                  items:
                    - {key: ca.crt, path: CAs/ca.crt}
      {{- end }}
  volumeClaimTemplates:
    {{- range $drives }}
    - metadata:
        name: drive-{{ . }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $pool.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $pool.storage.size }}}
    {{- end }}
{{- end }}
