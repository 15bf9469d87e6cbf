# Lets KEDA scale the islands of contrib/container/island.yaml by the load on the pool. Fill in Prometheus's address and
# the policy, and remove `replicas` from the StatefulSet. A pod that is scaled away drains first, in its preStop hook.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: rollout}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: rollout}
  minReplicaCount: 1
  maxReplicaCount: 32
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # A new island must fetch the model, so keep islands through the quiet time between two training steps.
        scaleDown: {stabilizationWindowSeconds: 900}
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        # The queue alone would not do: it is empty whenever the fleet is large enough, and the fleet would shrink.
        query: sum(godwit_pool_in_flight{policy="my-model"} + godwit_pool_waiting{policy="my-model"})
        # The number of requests that one island should run at a time. Keep it below pool.engine_requests.
        threshold: "256"
        # Missing metrics are an error, and do not count as no load.
        ignoreNullValues: "false"
