# The dashboard, which also serves the realm's metrics and posts its problems to a webhook.
apiVersion: v1
kind: Service
metadata:
  name: agentbus-dashboard
spec:
  selector:
    app.kubernetes.io/name: agentbus-dashboard
  ports:
    - {name: http, port: 8470}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: agentbus-dashboard
spec:
  replicas: 1
  # Two pods would share one identity, and post each problem twice.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      app.kubernetes.io/name: agentbus-dashboard
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agentbus-dashboard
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
        # The dashboard accepts only tokens that no other user can read, but the files of a secret belong to root.
        - name: tokens
          image: agentbus-app:1
          command: [install, -D, --mode=0600, "--target-directory=/var/lib/agentbus/dashboard/$(REALM)", /tokens/token, /tokens/metrics-token]
          env:
            - {name: REALM, value: default}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tokens, mountPath: /tokens, readOnly: true}
            - {name: state, mountPath: /var/lib/agentbus}
      containers:
        - name: dashboard
          image: agentbus-app:1
          command: [agentbus, dashboard, --host, 0.0.0.0, --public-url, "http://agentbus-dashboard:8470"]
          env:
            - {name: AGENTBUS_IDENTITY, value: /etc/agentbus/dashboard.id}
            - name: AGENTBUS_NOTIFY
              valueFrom:
                secretKeyRef: {name: agentbus-webhook, key: url, optional: true}
          ports:
            - {name: http, containerPort: 8470}
          # Every HTTP request needs a token, so the probe only opens the port.
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: identity, mountPath: /etc/agentbus, readOnly: true}
            - {name: state, mountPath: /var/lib/agentbus}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: identity
          secret:
            secretName: agentbus-dashboard
            defaultMode: 0440
        - name: tokens
          secret:
            secretName: agentbus-tokens
            defaultMode: 0440
        - name: state
          emptyDir: {}
        - name: tmp
          emptyDir: {}
