# Three copies of tickets. docs/kubernetes-deployment.md explains how to operate them. Create the secret first:
#
#   kubectl create secret generic tickets --from-literal=secret="$(openssl rand -base64 32)"
apiVersion: v1
kind: Service
metadata:
  name: tickets
spec:
  selector: {app: tickets}
  ports:
    - {name: http, port: 80, targetPort: http}
---
# The copies find each other by this name, which they must do before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: tickets-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: tickets}
  ports:
    - {name: store, port: 7000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tickets
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: tickets}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tickets
spec:
  replicas: 3
  serviceName: tickets-peers
  podManagementPolicy: Parallel # no copy gets ready alone
  selector:
    matchLabels: {app: tickets}
  template:
    metadata:
      labels: {app: tickets}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 120 # a copy waits for up to 90 s if the others need its vote
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: tickets}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: tickets}
      containers:
        - name: tickets
          image: tickets:1
          args:
            - -name=$(POD_NAME)
            - -dir=/data/store
            - -secret-file=/etc/tickets/secret
            - -http=:8080
            - -listen=[$(POD_IP)]:7000
            - -join=tickets-peers:7000
            - -founders=$(FOUNDERS)
            - -recover-from=$(RECOVER_FROM)
            - -drain=5s
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: FOUNDERS # make this "" once the cluster exists
              value: tickets-0,tickets-1,tickets-2
            - name: RECOVER_FROM
              value: ""
          ports:
            - {name: http, containerPort: 8080}
            - {name: store, containerPort: 7000}
          # There is no liveness probe: a restart brings no majority back, and a copy exits if its store fails.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/tickets, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: tickets, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
