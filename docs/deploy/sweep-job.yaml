# Sixteen pods sweep a billion seeds. Build their image, which includes the simulator, with:
#     podman build -f docs/deploy/container/Containerfile --build-arg FEATURES=--features=tools -t chatroom-tools:0.2.0 .
# and give it to the cluster as docs/operating/containers.md says for the shop's image.
# To run the job and merge its reports, on a machine with `chatroom`:
#     kubectl create -f docs/deploy/sweep-job.yaml
#     kubectl wait --for=condition=complete --timeout=-1s job/chatroom-sweep
#     kubectl logs --selector job-name=chatroom-sweep --tail=-1 --max-log-requests 16 | chatroom sim merge
apiVersion: batch/v1
kind: Job
metadata:
  name: chatroom-sweep
spec:
  completionMode: Indexed
  completions: 16
  parallelism: 16
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      containers:
        - name: sweep
          image: chatroom-tools:0.2.0
          args: [sim, sweep, --seeds, 0..1000000000, --shard, "16", --jobs, "4", --json]
          resources:
            requests: {cpu: "4", memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
