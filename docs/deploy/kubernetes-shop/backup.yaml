apiVersion: batch/v1
kind: CronJob
metadata:
  name: chatroom-backup
spec:
  schedule: "0 3 * * *"
  # In a time zone with summer time, one night of the year may lack that hour.
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  # Stated, so that `kubectl apply` resumes the backups after a restore.
  suspend: false
  jobTemplate:
    spec:
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: 7200
      template:
        metadata:
          labels: {chatroom-client: "true"}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65534
            runAsGroup: 65534
            fsGroup: 65534
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: chatroom-shop:0.2.0
              command: [back-up]
              env:
                - {name: CHATROOM_TLS_CA, value: /admin/chatroom-ca.pem}
                - {name: CHATROOM_TLS_CERT, value: /admin/chatroom-client-admin.pem}
                - {name: CHATROOM_TLS_KEY, value: /admin/chatroom-client-admin.key}
              resources:
                requests: {cpu: 100m, memory: 64Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: grid, mountPath: /etc/chatroom, readOnly: true}
                - {name: admin, mountPath: /admin, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - name: grid
              configMap: {name: chatroom}
            - name: admin
              secret: {secretName: chatroom-admin, defaultMode: 0440}
            - name: backups
              persistentVolumeClaim: {claimName: chatroom-backups}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: chatroom-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 32Gi}
