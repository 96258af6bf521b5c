apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, labels: {app: db}}
spec:
  selector: {matchLabels: {app: db}}
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: main, image: db}]}}
  serviceName: db
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent, labels: {app: agent}}
spec:
  selector: {matchLabels: {app: agent}}
  template: {metadata: {labels: {app: agent}}, spec: {nodeSelector: {has: none}, containers: [{name: main, image: agent}]}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: plain, labels: {app: plain}}
spec:
  selector: {matchLabels: {app: plain}}
  template: {metadata: {labels: {app: plain}}, spec: {containers: [{name: main, image: plain}]}}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: old, labels: {app: old}}
spec:
  template: {metadata: {labels: {app: old}}, spec: {containers: [{name: main, image: old}]}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: once, labels: {app: once}}
spec:
  template: {metadata: {labels: {app: once, run: forever}}, spec: {restartPolicy: Never, containers: [{name: main, image: once}]}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: daily, labels: {app: daily}}
spec:
  schedule: "@daily"
  suspend: true
  jobTemplate: {spec: {template: {metadata: {labels: {app: daily}}, spec: {restartPolicy: OnFailure, containers: [{name: main, image: daily}]}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: bare, labels: {app: bare}}
spec: {containers: [{name: main, image: bare, resources: {limits: {cpu: 1}}, livenessProbe: {grpc: {port: 90}}}], volumes: [{name: scratch}]}
---
apiVersion: v1
kind: PodTemplate
metadata: {name: model, labels: {app: model}}
template: {metadata: {labels: {app: model}}, spec: {containers: [{name: main, image: model}]}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: new, labels: {app: new}}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: none}, maxReplicas: 3, behavior: {scaleDown: {selectPolicy: Min}}}
---
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: old, labels: {app: old}}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: other}, maxReplicas: 3, targetCPUUtilizationPercentage: 50}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, labels: {app: web}}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: v1
kind: Service
metadata: {name: db, labels: {app: db}}
spec: {clusterIP: None, selector: {app: none}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: Service
metadata: {name: outer, labels: {app: outer}}
spec: {type: LoadBalancer, sessionAffinity: ClientIP, ports: [{port: 443}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias, labels: {app: alias}}
spec: {type: ExternalName, externalName: db.example}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, labels: {app: web}}
spec: {rules: [{host: web.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: other, labels: {app: other}}
spec: {controller: web.example/other, parameters: {kind: Settings, name: a}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db, labels: {app: db}}
spec: {podSelector: {matchLabels: {app: db}}, egress: [{ports: [{port: 53}]}]}
---
apiVersion: v1
kind: Secret
metadata: {name: db, labels: {app: db}}
stringData: {user: ann}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: db, labels: {app: db}}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, labels: {app: reader}}
rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader, labels: {app: reader}}
roleRef: {kind: Role, name: reader}
subjects: [{kind: User, name: ann}, {kind: ServiceAccount, name: db}]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: slow, labels: {app: slow}}
provisioner: disks.example
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: disks, labels: {app: disks}}
spec: {}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: spare, labels: {app: spare}}
spec: {storageClassName: spare, capacity: {storage: 1Gi}, accessModes: [ReadWriteMany], csi: {driver: disks, volumeHandle: a}}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high, labels: {app: high}}
value: 100
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: safe, labels: {app: safe}}
handler: safe
---
apiVersion: v1
kind: Namespace
metadata: {name: team, labels: {app: team}}
spec: {}
---
apiVersion: v1
kind: LimitRange
metadata: {name: claims, labels: {app: claims}}
spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 1Ti}}]}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: secrets, labels: {app: secrets}}
spec: {hard: {secrets: 10}}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: leader, labels: {app: leader}}
spec: {holderIdentity: ann}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: game, labels: {app: game}}
webhooks:
  - name: rooms.game.example
    sideEffects: None
    admissionReviewVersions: [v1]
    clientConfig: {service: {namespace: default, name: web}}
    rules: [{operations: [CREATE], apiGroups: [game.example], apiVersions: [v1], resources: [rooms]}]
