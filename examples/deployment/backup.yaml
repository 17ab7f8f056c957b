# A nightly backup. The oldest of seven files is deleted only after a complete backup.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: agentbus-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # The volume holds seven backups, the one that is being written, and one of a damaged store.
    # Each can reach the storage limit of 16 GiB.
    requests: {storage: 160Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: agentbus-backup
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that never ends would block all later backups.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: agentbus-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: agentbus-app:1
              command:
                - sh
                - -ec
                # With one name for new files, failed attempts cannot fill the volume.
                # As PID 1, the shell ignores SIGTERM without a trap, and a command in the foreground delays the trap.
                - |
                  report_failure() {
                    python - <<'END'
                  import json, os, urllib.request
                  if url := os.environ.get("AGENTBUS_NOTIFY", "").strip():
                      title = "An attempt to back up the realm has failed"
                      remedy = "Run: kubectl logs --selector app.kubernetes.io/name=agentbus-backup"
                      body = json.dumps({"title": title, "text": f"{title}. {remedy}"}).encode()
                      request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
                      urllib.request.urlopen(request, timeout=10)
                  END
                  }
                  trap '[ $? = 0 ] || report_failure' EXIT
                  trap 'kill $! && wait; exit 143' TERM
                  cd /backups
                  agentbus backup new &
                  wait $!
                  mv -v new "$(date -u +%Y-%m-%dT%H%M%SZ).backup"
                  ls -r *Z.backup | tail -n +8 | xargs rm -f
              env:
                - {name: AGENTBUS_IDENTITY, value: /etc/agentbus/backup.id}
                - name: AGENTBUS_NOTIFY
                  valueFrom:
                    secretKeyRef: {name: agentbus-webhook, key: url, optional: true}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: identity, mountPath: /etc/agentbus, readOnly: true}
                - {name: backups, mountPath: /backups}
                - {name: state, mountPath: /var/lib/agentbus}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: identity
              secret:
                secretName: agentbus-backup
                defaultMode: 0440
            - name: backups
              persistentVolumeClaim: {claimName: agentbus-backups}
            - name: state
              emptyDir: {}
            - name: tmp
              emptyDir: {}
---
# kubectl can read a volume only through a running pod. Start this pod to download a backup, and stop it afterwards,
# because it prevents a backup job on another Kubernetes node from mounting the volume.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: agentbus-backup-reader
spec:
  replicas: 0
  strategy: {type: Recreate}
  selector:
    matchLabels:
      app.kubernetes.io/name: agentbus-backup-reader
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agentbus-backup-reader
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
      # As PID 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - name: reader
          image: agentbus-app:1
          command: [sleep, infinity]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: agentbus-backups}
