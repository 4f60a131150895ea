# Values that charts usually take, on top of everything.yaml. Version 1.0.0 of the chart had none of them.
nameOverride: relay
commonLabels: { cost-center: "42", app.kubernetes.io/component: not-the-selector }
commonAnnotations: { example.com/owner: payments }
deploymentAnnotations: { reloader.stakater.com/auto: "true" }
service: { annotations: { prometheus.io/scrape: "true" } }
hooks:
  annotations: { argocd.argoproj.io/hook: Sync, example.com/job: "yes" }
envFrom: [{ secretRef: { name: redis } }]
extraContainers:
  - &sidecar
    name: proxy
    image: registry.example.com/proxy:1
    ports: [{ containerPort: 4180 }]
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
dashboard:
  envFrom: [{ configMapRef: { name: sign-in }, prefix: SSO_ }]
  extraContainers: [*sidecar]
  service: { type: NodePort, targetPort: 4180, annotations: { example.com/health: /healthz } }
  deploymentAnnotations: { example.com/dashboard: deployment }
  podAnnotations: { example.com/dashboard: pod }
networkPolicy: { enabled: true }
revisionHistoryLimit: 0
schedulerName: packing
dnsPolicy: ClusterFirst
dnsConfig: { options: [{ name: ndots, value: "2" }] }
hostAliases: [{ ip: 192.0.2.1, hostnames: [db] }]
automountServiceAccountToken: true
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata: { name: '{{ include "relay.fullname" . }}-extra' }
    stringData: { template: "{{ `{{ .password }}` }}" }
  - |
    # Two objects in one text.
    ---
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: sign-in
      annotations: { helm.sh/hook-weight: "-5" }
    data: { namespace: {{ .Release.Namespace }} }
    ---
    apiVersion: v1
    kind: ServiceAccount
    metadata: { name: extra }
