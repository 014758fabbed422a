# kubectl apply -k docs/deploy/kubernetes-agents: like docs/deploy/kubernetes-kv, but the servers run the
# agents in grid.toml, with replicas spread over the zones, if there are any. docs/operating/changing.md says how to
# change the agents, and docs/operating/servers.md how to add and remove servers.
#
# To add a server, put it into grid.toml and its certificate into the Secret chatroom-certificates, raise `replicas`,
# and apply. The running servers reload the file within two minutes. Once the new pod is ready, run
# `chatroom grid apply`. To remove a server, run `chatroom grid apply` first, then lower `replicas`, and delete the
# pod's volume claim. Other options in grid.toml need `kubectl rollout restart statefulset chatroom`.
#
# A pod has a zone only if the cluster copies the node's label to it (PodTopologyLabelsAdmission).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes-kv]
generatorOptions: {disableNameSuffixHash: true}
configMapGenerator:
  - name: chatroom
    behavior: replace
    files: [grid.toml]
patches:
  - target: {kind: StatefulSet, name: chatroom}
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/env
        value:
          - {name: CHATROOM_STATE, value: /state}
          - {name: MALLOC_ARENA_MAX, value: "1"}
          - name: CHATROOM_ZONE
            valueFrom:
              fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
      # For a kv agent with the default quota: see docs/operating/sizing.md.
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value:
          requests: {cpu: 100m, memory: 3Gi}
          limits: {memory: 8Gi}
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 16Gi
      # A server answers no probe until it has read its journal.
      - op: add
        path: /spec/template/spec/containers/0/livenessProbe/initialDelaySeconds
        value: 300
      - op: add
        path: /spec/template/spec/topologySpreadConstraints
        value:
          - maxSkew: 1
            topologyKey: topology.kubernetes.io/zone
            # DoNotSchedule would rule out every node that has no zone label.
            whenUnsatisfiable: ScheduleAnyway
            labelSelector:
              matchLabels: {app: chatroom}
