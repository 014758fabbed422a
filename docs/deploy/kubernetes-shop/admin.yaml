# A pod for listing, copying and restoring backups. It runs only while you scale it up.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: chatroom-admin
spec:
  replicas: 0
  selector:
    matchLabels: {app: chatroom-admin}
  template:
    metadata:
      labels: {app: chatroom-admin, chatroom-client: "true"}
    spec:
      # As process 1, `sleep` ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: admin
          image: chatroom-shop:0.2.0
          command: [sleep, infinity]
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
            # Imports and exports write temporary files.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: grid
          configMap: {name: chatroom}
        - name: admin
          secret: {secretName: chatroom-admin, defaultMode: 0440}
        - name: backups
          persistentVolumeClaim: {claimName: chatroom-backups}
        - name: tmp
          emptyDir: {}
