apiVersion: v1
kind: Pod
metadata:
  name: containers
  annotations: {controller.kubernetes.io/pod-deletion-cost: "5"}
spec:
  restartPolicy: OnFailure
  activeDeadlineSeconds: 600
  terminationGracePeriodSeconds: 20
  volumes: [{name: scratch, emptyDir: {sizeLimit: 1Gi}}]
  initContainers:
  - {name: setup, image: "setup:1", command: [setup]}
  - {name: proxy, image: "proxy:1", restartPolicy: Always, startupProbe: {grpc: {port: 9000}}}
  containers:
  - name: main
    image: "web:1"
    imagePullPolicy: Never
    terminationMessagePolicy: FallbackToLogsOnError
    ports: [{name: http, containerPort: 8080, hostPort: 8080, protocol: TCP}]
    env:
    - {name: PLAIN, value: text}
    - {name: NODE, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: spec.nodeName}}}
    - {name: CORES, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
    - {name: MODE, valueFrom: {configMapKeyRef: {name: settings, key: mode}}}
    - {name: TOKEN, valueFrom: {secretKeyRef: {name: login, key: token}}}
    envFrom: [{prefix: APP_, configMapRef: {name: settings}}, {secretRef: {name: login}}]
    resources:
      requests: {cpu: 100m, memory: 64Mi}
      limits: {cpu: "1", memory: 128Mi, example.com/gpu: "1", hugepages-2Mi: 4Mi}
    resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]
    volumeMounts:
    - {name: scratch, mountPath: /tmp, subPath: main, readOnly: true, recursiveReadOnly: IfPossible, mountPropagation: None}
    livenessProbe: {tcpSocket: {port: 8080}, successThreshold: 1, terminationGracePeriodSeconds: 5}
    readinessProbe:
      httpGet: {path: /ready, port: http, scheme: HTTP, httpHeaders: [{name: X-Probe, value: ready}]}
      periodSeconds: 5
    lifecycle: {postStart: {exec: {command: [warm]}}, preStop: {sleep: {seconds: 5}}}
    securityContext:
      runAsUser: 1000
      allowPrivilegeEscalation: false
      procMount: Default
      seccompProfile: {type: Localhost, localhostProfile: web.json}
      appArmorProfile: {type: RuntimeDefault}
status:
  phase: Running
  podIP: 10.1.0.5
  podIPs: [{ip: 10.1.0.5}]
  hostIP: 192.0.2.1
  hostIPs: [{ip: 192.0.2.1}]
  nominatedNodeName: node-a
  conditions: [{type: Ready, status: "True", observedGeneration: 1}]
---
apiVersion: v1
kind: Pod
metadata: {name: placement, labels: {app: web, track: stable}}
spec:
  containers: [{name: main, image: "web:1", resources: {claims: [{name: gpu, request: first}]}}]
  resourceClaims: [{name: gpu, resourceClaimName: shared}]
  resources: {requests: {cpu: "1"}, limits: {cpu: "2"}}
  os: {name: linux}
  hostname: web
  subdomain: shop
  hostAliases: [{ip: 192.0.2.7, hostnames: [db.example.com]}]
  dnsPolicy: None
  dnsConfig: {nameservers: [192.0.2.53], searches: [example.com], options: [{name: ndots, value: "2"}]}
  readinessGates: [{conditionType: example.com/balanced}]
  schedulingGates: [{name: example.com/queue}]
  nodeSelector: {disk: ssd}
  tolerations: [{key: dedicated, operator: Equal, value: web, effect: NoExecute, tolerationSeconds: 30}]
  securityContext:
    fsGroup: 2000
    fsGroupChangePolicy: OnRootMismatch
    supplementalGroups: [3000]
    supplementalGroupsPolicy: Strict
    sysctls: [{name: net.ipv4.tcp_syncookies, value: "1"}]
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms:
        - matchExpressions: [{key: zone, operator: In, values: [east]}]
          matchFields: [{key: metadata.name, operator: NotIn, values: [node-b]}]
      preferredDuringSchedulingIgnoredDuringExecution:
      - {weight: 10, preference: {matchExpressions: [{key: fast, operator: Exists}]}}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 50
        podAffinityTerm: {topologyKey: zone, namespaces: [shop], labelSelector: {matchLabels: {app: web}}, matchLabelKeys: [track]}
  topologySpreadConstraints:
  - {maxSkew: 1, minDomains: 2, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: web}}}
---
apiVersion: v1
kind: PodTemplate
metadata: {name: volumes}
template:
  metadata: {labels: {app: web}}
  spec:
    serviceAccountName: web
    containers: [{name: main, image: "web:1", volumeDevices: [{name: claim, devicePath: /dev/data}]}]
    volumes:
    - {name: claim, persistentVolumeClaim: {claimName: data}}
    - {name: host, hostPath: {path: /srv, type: Directory}}
    - {name: secret, secret: {secretName: login, defaultMode: 256, items: [{key: token, path: token, mode: 256}]}}
    - {name: share, nfs: {server: files.example.com, path: /export}}
    - {name: inline, csi: {driver: csi.example.com, nodePublishSecretRef: {name: login}}}
    - name: projected
      projected:
        sources:
        - configMap: {name: settings, items: [{key: mode, path: mode}]}
        - serviceAccountToken: {path: token, expirationSeconds: 600}
        - downwardAPI:
            items:
            - {path: labels, fieldRef: {fieldPath: metadata.labels}}
            - {path: memory, resourceFieldRef: {containerName: main, resource: limits.memory, divisor: 1Mi}}
    - name: ephemeral
      ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
    - {name: iscsi, iscsi: {targetPortal: "192.0.2.9:3260", iqn: "iqn.2001-04.com.example:disk", lun: 1}}
    - {name: fc, fc: {targetWWNs: [500a0982991b8dc5], lun: 2}}
    - {name: rbd, rbd: {monitors: ["192.0.2.9:6789"], image: disk}}
    - {name: gce, gcePersistentDisk: {pdName: disk, partition: 1}}
    - {name: azure, azureDisk: {diskName: disk, diskURI: /subscriptions/a/disk, kind: Managed}}
