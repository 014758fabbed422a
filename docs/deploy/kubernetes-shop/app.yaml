# Adds the application, with its gateway, to each server's pod.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chatroom
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 60
      containers:
        - name: app
          image: chatroom-shop:0.2.0
          args:
            - run
            - /app/webshop/main.py
            - --static=/app/webshop/static
            - --grid=/etc/chatroom/grid.toml
            - --id-from-hostname
            - --no-reload
            - --log-format=json
            - --http=0.0.0.0:8443
            - --http-cert=/https/tls.crt
            - --http-key=/https/tls.key
            - --http-no-client-certs
            - --metrics=0.0.0.0:9101
          env:
            - {name: CHATROOM_TLS_CA, value: /admin/chatroom-ca.pem}
            - {name: CHATROOM_TLS_CERT, value: /admin/chatroom-client-admin.pem}
            - {name: CHATROOM_TLS_KEY, value: /admin/chatroom-client-admin.key}
          envFrom:
            - secretRef: {name: shop}
          ports:
            - {name: https, containerPort: 8443}
            - {name: app-metrics, containerPort: 9101}
          readinessProbe:
            httpGet: {scheme: HTTPS, port: 8443, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 10
          livenessProbe:
            httpGet: {scheme: HTTPS, port: 8443, path: /healthz}
            # The code may take a minute to load.
            initialDelaySeconds: 60
            timeoutSeconds: 10
          lifecycle:
            # Requests keep coming until every node has learned that the pod has left the Service.
            preStop:
              exec: {command: [sleep, "5"]}
          # If a worker reaches the limit, the kubelet may also kill the supervisor, which then can't tell
          # which call was responsible. To avoid that, have the application set a lower RLIMIT_DATA.
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: grid, mountPath: /etc/chatroom, readOnly: true}
            - {name: admin, mountPath: /admin, readOnly: true}
            - {name: https, mountPath: /https, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: admin
          secret: {secretName: chatroom-admin, defaultMode: 0440}
        - name: https
          secret: {secretName: shop-tls, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
