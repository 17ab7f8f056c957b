# A small Prometheus that scrapes the dashboard, and evaluates the alert rules of agentbus.
# Its history ends with its pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: agentbus-prometheus
data:
  prometheus.yml: |
    global:
      scrape_interval: 15s
      evaluation_interval: 15s
    scrape_configs:
      - job_name: agentbus-realm
        authorization:
          credentials_file: /tokens/metrics-token
        static_configs:
          - targets: ["agentbus-dashboard:8470"]
    rule_files:
      - /prometheus/alerts.yml
    alerting:
      alertmanagers:
        - static_configs:
            # Add your Alertmanager, such as "alertmanager.monitoring:9093".
            - targets: []
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: agentbus-prometheus
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: agentbus-prometheus
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agentbus-prometheus
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # The rules come from the installed package, so an upgrade of agentbus also updates them.
        - name: rules
          image: agentbus-app:1
          command:
            - python
            - -c
            - |
              import importlib.resources, shutil
              shutil.copy(importlib.resources.files("agentbus") / "monitoring/config/alerts.yml", "/prometheus")
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /prometheus}
      containers:
        - name: prometheus
          image: prom/prometheus:v3.5.0
          command: [/bin/prometheus, --config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus/data]
          ports:
            - {name: http, containerPort: 9090}
          readinessProbe:
            httpGet: {path: /-/ready, port: http}
            periodSeconds: 5
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/prometheus, readOnly: true}
            - {name: tokens, mountPath: /tokens, readOnly: true}
            - {name: data, mountPath: /prometheus}
      volumes:
        - name: config
          configMap: {name: agentbus-prometheus}
        - name: tokens
          secret:
            secretName: agentbus-tokens
            defaultMode: 0440
            # The other token would give access to the dashboard's controls.
            items:
              - {key: metrics-token, path: metrics-token}
        - name: data
          emptyDir: {}
