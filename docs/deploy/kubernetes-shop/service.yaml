# The gateways of the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: {app: chatroom}
  ports:
    - {name: https, port: 443, targetPort: 8443, appProtocol: https}
