package scenarios

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// The patterns of the first three tables match "Kind path", "Kind path=value" or "Kind path=value=value".

// honouredElsewhere has the fields that take effect outside the rows, each with the test that shows the effect.
var honouredElsewhere = map[string]string{
	`^CronJob .*\.spec\.suspend$`:       "TestAQueueAdmitsAndEvictsAJob",
	`^Job spec\.managedBy$`:             "TestAJobOfAnotherControllerIsLeftAlone",
	`\.template\.metadata\.finalizers$`: "TestTemplatesPassOnTheirMetadata",
	`^StatefulSet spec\.volumeClaimTemplates\[0\]\.metadata\.(labels|annotations)$`: "TestTemplatesPassOnTheirMetadata",
	`\.ephemeral\.volumeClaimTemplate\.metadata\.(labels|annotations)$`:             "TestEphemeralClaimsAreAdmittedAndOwned",
	`^CronJob spec\.jobTemplate\.metadata\.(labels|annotations)$`:                   "TestTemplatesPassOnTheirMetadata",
}

// synonyms are the pairs of values that ask for the same.
var synonyms = []string{`^Service spec\.trafficDistribution=PreferClose=PreferSameZone$`}

// refusedFields are the fields and values whose refusal is intended.
var refusedFields = []string{
	// Kubernetes refuses these too.
	`\.(initContainers|ephemeralContainers)\[0\]\.(\w+Probe|lifecycle)$`,
	`\.initContainers\[0\]\.resizePolicy\[0\]$`, // only a sidecar restarts
	`\.ephemeralContainers\[0\]\.(ports|resizePolicy|restartPolicy|volumeMounts\[0\]\.subPath)`,
	`\.template\.spec\.ephemeralContainers\[0\]$`,
	`^(Replica\w+|Deployment|StatefulSet|DaemonSet) spec\.template\.spec\.activeDeadlineSeconds=`,
	`^CronJob spec\.jobTemplate\.spec\.(selector|manualSelector=true)$`,
	`\.readinessProbe\.terminationGracePeriodSeconds=`,
	`\.mountPropagation=Bidirectional$`, // without privileged
	`spec\.resources\.claims`,
	`^Pod spec\.overhead=`, // without a RuntimeClass
	`spec\.resources\.(limits|requests)=map\[(ephemeral-storage|example)`,
	`\.resources\.requests=map\[example`, // without a limit
	`\.ephemeral\.volumeClaimTemplate\.metadata\.finalizers=`,
	`\.dataSource(Ref)?\.kind=[ab]$`, // without an apiGroup
	`\.windowsOptions\.hostProcess=true$`,
	`\.ephemeralContainers\[0\]\.resources\.`,
	`\.ephemeralContainers\[0\]\.targetContainerName=[ab]$`, // the sample has no such container
	`\.procMount=Unmasked$`,                                 // without hostUsers: false
	`\.(liveness|startup)Probe\.successThreshold=2$`,
	`\.matchFields\[0\]\.(key=[ab]|operator=(Exists|DoesNotExist|Gt|Lt))$`,
	`\.selector\.matchExpressions\[0\]\.(values=b|operator=(NotIn|DoesNotExist))$`, // it misses the template
	`^(Replica\w+|Deployment|StatefulSet|DaemonSet) spec\.template\.spec\.restartPolicy=(OnFailure|Never)$`,
	`^(Cron)?Job .*\.template\.spec\.restartPolicy=Always$`,
	`^Service spec\.(ipFamilies=(IPv6)?|ipFamilyPolicy=RequireDualStack)$`, // the cluster has only IPv4

	// A guard that no node enforces.
	`\.bindMountOptions=`,
	// To update in another way could run two versions at once.
	`^StatefulSet spec\.updateStrategy\.type=Recreate$`,
}

const invalidWord = "Bogus"

// neededObjects are those that samples name, each after its URL.
var neededObjects = [][2]string{
	{coreNS + "serviceaccounts", "metadata: {name: a}"},
	{coreNS + "serviceaccounts", "metadata: {name: b}"},
	{"/apis/scheduling.k8s.io/v1/priorityclasses", "{metadata: {name: a}, value: 1}"},
	{"/apis/scheduling.k8s.io/v1/priorityclasses", "{metadata: {name: b}, value: 2}"},
	{"/apis/scheduling.k8s.io/v1/priorityclasses", "{metadata: {name: never}, value: 0, preemptionPolicy: Never}"},
	{"/apis/node.k8s.io/v1/runtimeclasses", "{metadata: {name: a}, handler: a}"},
	{"/apis/node.k8s.io/v1/runtimeclasses", "{metadata: {name: b}, handler: b}"},
}

// isSetting is false for the fields of a template that Kubernetes' server writes, or that name an object.
func isSetting(t reflect.Type, name string) bool {
	switch t.Name() {
	case "TypeMeta":
		return false
	case "ObjectMeta":
		return name == "labels" || name == "annotations" || name == "finalizers"
	}
	return name != "status" || t.Name() != "PersistentVolumeClaim"
}

// The keys of the following tables are lists of names, and their values are YAML.

const (
	sampleVolumes  = "volumes: [{name: a, emptyDir: {}}, {name: b, emptyDir: {}}]"
	samplePod      = "{containers: [{name: main, image: a}], " + sampleVolumes + "}"
	sampleLabels   = "metadata: {labels: {app: a, a: a, b: b}}"
	sampleTemplate = "template: {" + sampleLabels + ", spec: " + samplePod + "}"
	sampleJob      = "template: {" + sampleLabels +
		", spec: {restartPolicy: Never, containers: [{name: main, image: a}], " + sampleVolumes + "}}"
	sampleSelector = "{matchLabels: {app: a}}"
	sampleTerm     = "{topologyKey: a, labelSelector: " + sampleSelector + "}"
	sampleNodeTerm = "{matchExpressions: [{key: app, operator: Exists}]}"
	sampleClaims   = "{resourceClaims: [{name: gpu, resourceClaimName: a}], volumes: [{name: a, emptyDir: {}}, " +
		"{name: b, emptyDir: {}}, {name: disk, persistentVolumeClaim: {claimName: a}}]}"
	sampleIndexed = "completionMode: Indexed, completions: 5"
)

// minimalValues are valid values by the names of their types. Default: an empty object.
var minimalValues = map[string]string{
	"PodSpec":     samplePod,
	"ServiceSpec": "{selector: {app: a}, ports: [{name: first, port: 80}]}",
	"ServicePort": "{name: second, port: 81}",

	"DeploymentSpec ReplicaSetSpec StatefulSetSpec": "{replicas: 0, selector: " + sampleSelector + ", " + sampleTemplate + "}",
	"DaemonSetSpec":             "{selector: " + sampleSelector + ", " + sampleTemplate + "}",
	"ReplicationControllerSpec": "{replicas: 0, selector: {app: a}, " + sampleTemplate + "}",
	"JobSpec":                   "{" + sampleJob + "}",
	"CronJobSpec":               "{schedule: '@yearly', jobTemplate: {spec: {" + sampleJob + "}}}",

	"PersistentVolumeClaim":                          "{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}",
	"TypedLocalObjectReference TypedObjectReference": "{kind: PersistentVolumeClaim, name: a}",

	"PodFailurePolicy":                       "{rules: [{action: FailJob, onExitCodes: {operator: In, values: [9]}}]}",
	"PodFailurePolicyRule":                   "{action: FailJob, onExitCodes: {operator: In, values: [8]}}",
	"PodFailurePolicyOnPodConditionsPattern": "{type: DisruptionTarget}",
	"SuccessPolicy":                          "{rules: [{succeededCount: 3}]}",
	"SuccessPolicyRule":                      "{succeededIndexes: 0-3}",

	"Container EphemeralContainer": "{name: second, image: a}",
	"ContainerPort":                "{containerPort: 90}",
	"EnvVar":                       "{name: A}",
	"EnvFromSource":                "{configMapRef: {name: a}}",
	"EnvVarSource":                 "{fieldRef: {fieldPath: metadata.uid}}",
	"ObjectFieldSelector":          "{fieldPath: metadata.uid}",
	"ResourceFieldSelector":        "{containerName: main, resource: limits.memory}",
	"VolumeMount":                  "{name: a, mountPath: /a}",
	"Probe LifecycleHandler":       "{exec: {command: [a]}}",
	"ExecAction":                   "{command: [a]}",
	"HTTPHeader Sysctl":            "{name: a, value: a}",
	"SleepAction":                  "{seconds: 1}",

	"HTTPGetAction TCPSocketAction GRPCAction": "{port: 80}",
	"SeccompProfile AppArmorProfile":           "{type: RuntimeDefault}",
	"ConfigMapKeySelector SecretKeySelector":   "{name: a, key: a}",

	"ConfigMapEnvSource SecretEnvSource ConfigMapVolumeSource ConfigMapProjection SecretProjection": "{name: a}",
	"LocalObjectReference PodSchedulingGate PodDNSConfigOption":                                     "{name: a}",

	"Volume":                            "{name: third}",
	"HostPathVolumeSource":              "{path: /a}",
	"ImageVolumeSource":                 "{reference: 'a:1'}",
	"NFSVolumeSource":                   "{server: a, path: /a}",
	"EphemeralVolumeSource":             "{volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}}",
	"PersistentVolumeClaimTemplate":     "{spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}",
	"SecretVolumeSource":                "{secretName: a}",
	"CSIVolumeSource":                   "{driver: a}",
	"PersistentVolumeClaimVolumeSource": "{claimName: a}",
	"KeyToPath":                         "{key: k, path: k}",
	"DownwardAPIVolumeFile":             "{path: k, fieldRef: {fieldPath: metadata.uid}}",
	"DownwardAPIVolumeSource":           "{items: [{path: first, fieldRef: {fieldPath: metadata.uid}}]}",
	"ProjectedVolumeSource":             "{sources: [{configMap: {name: first}}]}",
	"ServiceAccountTokenProjection":     "{path: a}",
	"ClusterTrustBundleProjection":      "{path: a, name: a}",
	"PodCertificateProjection":          "{signerName: example.com/a, keyType: ED25519, keyPath: key}",
	"ContainerResizePolicy":             "{resourceName: cpu, restartPolicy: RestartContainer}",

	"ContainerRestartRule": "{action: Restart, exitCodes: {operator: In, values: [1]}}",
	"FileKeySelector":      "{volumeName: a, path: a, key: a}",
	"VolumeDevice":         "{name: disk, devicePath: /dev/a}",
	"ResourceClaim":        "{name: gpu}",
	"PodResourceClaim":     "{name: a, resourceClaimName: a}",

	"AWSElasticBlockStoreVolumeSource CinderVolumeSource PortworxVolumeSource": "{volumeID: a}",

	"AzureDiskVolumeSource":            "{diskName: a, diskURI: 'https://a.example'}",
	"AzureFileVolumeSource":            "{secretName: a, shareName: a}",
	"CephFSVolumeSource":               "{monitors: [a]}",
	"FCVolumeSource":                   "{wwids: [a]}",
	"FlexVolumeSource":                 "{driver: a}",
	"FlockerVolumeSource":              "{datasetName: a}",
	"GCEPersistentDiskVolumeSource":    "{pdName: a}",
	"GitRepoVolumeSource":              "{repository: a}",
	"GlusterfsVolumeSource":            "{endpoints: a, path: a}",
	"ISCSIVolumeSource":                "{targetPortal: a, iqn: 'iqn.2001-04.com.example:a'}",
	"PhotonPersistentDiskVolumeSource": "{pdID: a}",
	"QuobyteVolumeSource":              "{registry: 'a:1', volume: a}",
	"RBDVolumeSource":                  "{monitors: [a], image: a}",
	"ScaleIOVolumeSource":              "{gateway: a, system: a, volumeName: a}",
	"StorageOSVolumeSource":            "{volumeName: a}",
	"VsphereVirtualDiskVolumeSource":   "{volumePath: a}",

	"NodeSelector":             "{nodeSelectorTerms: [" + sampleNodeTerm + "]}",
	"NodeSelectorTerm":         sampleNodeTerm,
	"NodeSelectorRequirement":  "{key: metadata.name, operator: In, values: ['1']}",
	"PreferredSchedulingTerm":  "{weight: 1, preference: " + sampleNodeTerm + "}",
	"PodAffinityTerm":          sampleTerm,
	"WeightedPodAffinityTerm":  "{weight: 1, podAffinityTerm: " + sampleTerm + "}",
	"LabelSelector":            sampleSelector,
	"LabelSelectorRequirement": "{key: a, operator: In, values: [a]}",
	"TopologySpreadConstraint": "{maxSkew: 1, topologyKey: a, whenUnsatisfiable: DoNotSchedule, labelSelector: " + sampleSelector + "}",
	"Toleration":               "{key: a, effect: NoExecute}",
	"HostAlias":                "{ip: 192.0.2.1, hostnames: [a]}",
	"PodReadinessGate":         "{conditionType: a}",
	"PodOS":                    "{name: linux}",
	"PodSchedulingGroup":       "{podGroupName: a}",
}

// fieldContexts are the siblings that a field needs, by Type.field or Type.field=value. null removes a sibling.
var fieldContexts = map[string]string{
	"ProbeHandler.httpGet ProbeHandler.tcpSocket ProbeHandler.grpc":                        "{exec: null}",
	"LifecycleHandler.httpGet LifecycleHandler.tcpSocket LifecycleHandler.sleep":           "{exec: null}",
	"EnvVarSource.resourceFieldRef EnvVarSource.configMapKeyRef EnvVarSource.secretKeyRef": "{fieldRef: null}",
	"EnvVarSource.fileKeyRef DownwardAPIVolumeFile.resourceFieldRef":                       "{fieldRef: null}",

	"PodSpec.containers PodSpec.initContainers PodSpec.ephemeralContainers": sampleClaims,

	"Container.restartPolicyRules":         "{restartPolicy: Always}",
	"VolumeMount.recursiveReadOnly":        "{readOnly: true}",
	"AppArmorProfile.type=Localhost":       "{localhostProfile: a}",
	"AppArmorProfile.localhostProfile":     "{type: Localhost}",
	"EnvFromSource.secretRef":              "{configMapRef: null}",
	"ContainerPort.hostIP":                 "{hostPort: 90}",
	"SeccompProfile.type=Localhost":        "{localhostProfile: a}",
	"SeccompProfile.localhostProfile":      "{type: Localhost}",
	"PodSpec.dnsPolicy=None":               "{dnsConfig: {nameservers: [192.0.2.1]}}",
	"PodSpec.dnsPolicy":                    "{hostNetwork: true}",
	"PodSpec.priority=1":                   "{priorityClassName: a}",
	"PodSpec.priority=2":                   "{priorityClassName: b}",
	"PodSpec.preemptionPolicy=Never":       "{priorityClassName: never}",
	"PodFailurePolicyRule.onPodConditions": "{onExitCodes: null}",

	"ClusterTrustBundleProjection.signerName ClusterTrustBundleProjection.labelSelector":      "{name: null, signerName: example.com/a}",
	"NodeSelectorRequirement.operator=Exists NodeSelectorRequirement.operator=DoesNotExist":   "{values: null}",
	"LabelSelectorRequirement.operator=Exists LabelSelectorRequirement.operator=DoesNotExist": "{values: null}",
	"Toleration.operator=Lt Toleration.operator=Gt":                                           "{value: '1'}",

	"JobSpec.completionMode JobSpec.successPolicy JobSpec.backoffLimitPerIndex": "{" + sampleIndexed + "}",
	"JobSpec.podFailurePolicy JobSpec.maxFailedIndexes":                         "{" + sampleIndexed + ", backoffLimitPerIndex: 1}",
	"JobSpec.selector":            "{manualSelector: true}",
	"JobSpec.manualSelector=true": "{selector: " + sampleSelector + "}",

	"RollingUpdateDaemonSet.maxSurge": "{maxUnavailable: 0}",

	"ServiceSpec.ports ServiceSpec.externalTrafficPolicy":                                           "{type: NodePort}",
	"ServiceSpec.loadBalancerIP ServiceSpec.loadBalancerSourceRanges ServiceSpec.loadBalancerClass": "{type: LoadBalancer}",
	"ServiceSpec.allocateLoadBalancerNodePorts":                                                     "{type: LoadBalancer}",
	"ServiceSpec.healthCheckNodePort":                                                               "{type: LoadBalancer, externalTrafficPolicy: Local}",
	"ServiceSpec.externalName ServiceSpec.type=ExternalName":                                        "{type: ExternalName, externalName: a.example}",
	"ServiceSpec.sessionAffinityConfig":                                                             "{sessionAffinity: ClientIP}",
	"ServiceSpec.clusterIPs=None":                                                                   "{clusterIP: None}",
	"ServiceSpec.clusterIPs=" + sampleClusterIP:                                                     "{clusterIP: " + sampleClusterIP + "}",
}

const sampleClusterIP = "127.96.7.7"

// requestedAllocations are the samples for fields that the cluster would otherwise fill in.
var requestedAllocations = []string{sampleClusterIP, "30007", "30008"}

// fieldSamples are the values of a field, by Type.field. Default: those of its enumeration, or of its type.
var fieldSamples = map[string]string{
	"Volume.name Container.name":                      "[c, d]",
	"NFSVolumeSource.path":                            "[/a, /b]",
	"HostPathVolumeSource.path VolumeMount.mountPath": "[/a, /b]",
	"ObjectFieldSelector.fieldPath":                   "[metadata.uid, metadata.name, metadata.namespace]",
	"ObjectFieldSelector.apiVersion":                  "[v1, " + invalidWord + "]",
	"ResourceFieldSelector.resource":                  "[limits.cpu, limits.memory, limits.ephemeral-storage]",
	"LabelSelectorRequirement.key":                    "[a, app]",
	"ResourceFieldSelector.containerName":             "[main, " + invalidWord + "]",
	"HTTPGetAction.host TCPSocketAction.host ContainerPort.hostIP HostAlias.ip ServiceSpec.loadBalancerIP": "[192.0.2.1, 192.0.2.2]",
	"PodDNSConfig.nameservers ServiceSpec.externalIPs":                                                     "[[192.0.2.1], [192.0.2.2]]",
	"PodReadinessGate.conditionType":                                                                       "[a, b]",
	"ContainerResizePolicy.resourceName":                                                                   "[cpu, memory]",
	"ContainerResizePolicy.restartPolicy":                                                                  "[NotRequired, RestartContainer]",
	"PodCertificateProjection.keyType":                                                                     "[ED25519, RSA4096]",
	"PodCertificateProjection.maxExpirationSeconds":                                                        "[3600, 7200]",
	"PodCertificateProjection.signerName":                                                                  "[example.com/a, example.com/b]",
	"PodCertificateProjection.userAnnotations":                                                             "[{example.com/a: a}, {example.com/a: b}]",
	"ServiceAccountTokenProjection.expirationSeconds":                                                      "[600, 700]",
	"ClusterTrustBundleProjection.signerName JobSpec.managedBy":                                            "[example.com/a, example.com/b]",
	"ObjectMeta.finalizers":                                                                                "[[example.com/a], [example.com/b]]",
	"ObjectMeta.labels":                                                                                    "[{app: a, c: a}, {app: a, c: b}]",
	"LabelSelector.matchLabels ReplicationControllerSpec.selector":                                         "[{a: a}, {b: b}]",

	"VolumeResourceRequirements.requests VolumeResourceRequirements.limits": "[{storage: 1}, {storage: 2}]",
	"PodFailurePolicyOnExitCodesRequirement.containerName":                  "[main, null]",
	"SuccessPolicyRule.succeededIndexes":                                    "['1', '2']",
	"CronJobSpec.schedule":                                                  "['@yearly', '@monthly']",
	"CronJobSpec.timeZone":                                                  "[Europe/Berlin, Asia/Tokyo]",

	"ServiceSpec.clusterIP":                                "[None, " + sampleClusterIP + ", '']",
	"ServiceSpec.clusterIPs":                               "[[None], [" + sampleClusterIP + "], []]",
	"ServiceSpec.loadBalancerSourceRanges":                 "[[192.0.2.0/24], [192.0.2.0/25]]",
	"ServiceSpec.trafficDistribution":                      "[PreferClose, PreferSameZone, PreferSameNode, null, " + invalidWord + "]",
	"ServiceSpec.healthCheckNodePort ServicePort.nodePort": "[30007, 30008]",
}

// samplesByType has the types that are one value in JSON, although they are none in Go.
var samplesByType = map[string]string{
	"Quantity":     "['1', 1Mi]",
	"IntOrString":  "[1, 2]",
	"Time":         "['2030-01-01T00:00:00Z', '2031-01-01T00:00:00Z']",
	"ResourceList": "[{cpu: '1'}, {cpu: '2'}, {memory: 1Mi}, {ephemeral-storage: 1Mi}, {example.com/a: '1'}]",
}

func sampleOfType(t reflect.Type) string {
	switch {
	case samplesByType[t.Name()] != "":
		return samplesByType[t.Name()]
	case t.Kind() == reflect.Bool:
		return "[false, true]"
	case t.Kind() == reflect.String:
		return "[a, b]"
	case t.Kind() == reflect.Map:
		return "[{a: a}, {a: b}]"
	}

	return "[1, 2]"
}

func minimalValue(t reflect.Type) map[string]any {
	return parseSample[map[string]any](lookUpSample(minimalValues, t.Name()))
}

func lookUpSample(table map[string]string, name string) string {
	for names, value := range table {
		if strings.Contains(names, name) && slices.Contains(strings.Fields(names), name) {
			return value
		}
	}
	return ""
}

// parseSample takes "" for an empty object.
func parseSample[T any](text string) T {
	if text == "" {
		return any(map[string]any{}).(T)
	}

	data, err := yaml.YAMLToJSON([]byte("sample: " + text))
	if err != nil {
		panic(text + ": " + err.Error())
	}

	o, _ := kube.Decode(data) // it was encoded
	return o.Object["sample"].(T)
}

// readEnumerations returns the constants of Kubernetes' string types, which only their source has.
func readEnumerations(t *testing.T) map[string][]any {
	listed, err := exec.CommandContext(t.Context(), "go", "list", "-f", "{{.ImportPath}} {{.Dir}}",
		"k8s.io/api/core/v1", "k8s.io/api/apps/v1", "k8s.io/api/batch/v1",
		"k8s.io/apimachinery/pkg/apis/meta/v1").Output()
	if err != nil {
		t.Fatal(err)
	}

	all := map[string][]any{}
	for line := range strings.Lines(string(listed)) {
		pkg, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		file, err := parser.ParseFile(token.NewFileSet(), dir+"/types.go", nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		for node := range ast.Preorder(file) {
			if kind, value, ok := readTypedConstant(node); ok && !slices.Contains(all[pkg+"."+kind], any(value)) {
				all[pkg+"."+kind] = append(all[pkg+"."+kind], value)
			}
		}
	}

	if policies := all["k8s.io/api/core/v1.DNSPolicy"]; len(policies) < 4 {
		t.Fatalf("the enumerations are not found: %v", policies)
	}

	return all
}

func readTypedConstant(node ast.Node) (kind, value string, ok bool) {
	spec, _ := node.(*ast.ValueSpec)
	if spec == nil || len(spec.Values) != 1 {
		return "", "", false
	}

	name, _ := spec.Type.(*ast.Ident)
	literal, _ := spec.Values[0].(*ast.BasicLit)
	if name == nil || literal == nil {
		return "", "", false
	}

	value, err := strconv.Unquote(literal.Value)
	return name.Name, value, err == nil
}
