package builtin

import (
	"encoding/base64"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// nameRules has the kinds whose names are no DNS subdomains.
var nameRules = map[string]apivalidation.ValidateNameFunc{
	"Namespace":                 apivalidation.NameIsDNSLabel,
	"Service":                   apivalidation.NameIsDNSLabel,
	"StatefulSet":               apivalidation.NameIsDNSLabel,
	"Job":                       subdomainUpTo(63), // it becomes a label
	"CronJob":                   subdomainUpTo(52), // those of its Jobs have a time after it
	"Role":                      anyName,
	"RoleBinding":               anyName,
	"ClusterRole":               anyName,
	"ClusterRoleBinding":        anyName,
	"Event":                     anyName,
	"APIService":                anyName,
	"CertificateSigningRequest": anyName,
	"ClusterTrustBundle":        anyName,
	"PodDisruptionBudget":       anyName,
	"IPAddress": func(name string, _ bool) []string {
		addr, err := netip.ParseAddr(name)
		return unless(err == nil && addr.String() == name, "must be an IP address in its canonical form")
	},
}

func anyName(string, bool) []string { return nil }

func subdomainUpTo(length int) apivalidation.ValidateNameFunc {
	return func(name string, isPrefix bool) []string {
		return append(apivalidation.NameIsDNSSubdomain(name, isPrefix),
			unless(isPrefix || len(name) <= length, "must be no more than %d characters", length)...)
	}
}

// kindRules add to what the table of a kind's rows checks when they are put.
var kindRules = map[string]rule{
	"ConfigMap": dataRules,
	"Secret": allOf(dataRules, immutable("type"), secretKeys(corev1.SecretTypeTLS, "tls.crt", "tls.key"),
		secretKeys(corev1.SecretTypeSSHAuth, "ssh-privatekey"),
		secretKeys(corev1.SecretTypeDockerConfigJson, ".dockerconfigjson"),
		secretKeys(corev1.SecretTypeDockercfg, ".dockercfg")),
	"Lease":         allOf(atLeast("spec.leaseDurationSeconds", 1), atLeast("spec.leaseTransitions", 0)),
	"LimitRange":    allOf(required("spec.limits.*.type"), unique("spec.limits.*.type"), atEach("spec.limits.*", checkLimit)),
	"ResourceQuota": allOf(immutable("spec.scopes"), atEach("spec.hard", checkAmounts), atEach("spec.hard", checkQuotaKeys), oneOf("spec.scopes.* spec.scopeSelector.matchExpressions.*.scopeName", quotaScopes...)),
	"Node":          allOf(required("spec.taints.*.key"), oneOf("spec.taints.*.effect", "NoSchedule", "PreferNoSchedule", "NoExecute"), immutableOnceSet("spec.providerID")),
	"PriorityClass": allOf(immutable("value preemptionPolicy"), oneOf("preemptionPolicy", "PreemptLowerPriority", "Never")),
	"RuntimeClass":  allOf(required("handler"), satisfies("handler", validation.IsDNS1123Label), immutable("handler"), atEach("overhead.podFixed", checkAmounts)),

	"Service":       allOf(ports("spec.ports.*"), unique("spec.ports.*.name"), when(keepsAddress, immutableOnceSet("spec.clusterIP"))),
	"Endpoints":     allOf(ports("subsets.*.ports.*"), required(endpointAddresses), satisfies(endpointAddresses, checkAddress)),
	"EndpointSlice": allOf(oneOf("addressType", "IPv4", "IPv6", "FQDN"), immutable("addressType"), required("endpoints.*.addresses"), unique("ports.*.name")),
	"Ingress":       required("spec.rules.*.http.paths.*.pathType"),
	"IngressClass":  allOf(required("spec.controller"), immutable("spec.controller")),
	"IPAddress":     allOf(required("spec.parentRef.resource spec.parentRef.name"), immutable("spec")),
	"ServiceCIDR":   allOf(required("spec.cidrs"), satisfies("spec.cidrs.*", checkPrefix)),

	"PersistentVolume": allOf(accessModes, required("spec.capacity"), immutable("spec.volumeMode spec.hostPath spec.local spec.nfs spec.csi.driver spec.csi.volumeHandle")),
	"PersistentVolumeClaim": allOf(accessModes, required("spec.resources.requests.storage"),
		immutable("spec.accessModes spec.volumeMode spec.selector spec.dataSource"),
		immutableOnceSet("spec.storageClassName"), immutableOnceSet("spec.volumeName")),
	"StorageClass":          allOf(required("provisioner"), immutable("provisioner parameters reclaimPolicy volumeBindingMode")),
	"VolumeAttachment":      allOf(required("spec.attacher spec.nodeName spec.source"), immutable("spec")),
	"VolumeAttributesClass": allOf(required("driverName parameters"), immutable("driverName parameters")),
	"CSIDriver":             allOf(immutable("spec.attachRequired spec.volumeLifecycleModes"), oneOf("spec.volumeLifecycleModes.*", "Persistent", "Ephemeral")),
	"CSINode":               allOf(required("spec.drivers.*.name spec.drivers.*.nodeID"), unique("spec.drivers.*.name")),
	"CSIStorageCapacity":    allOf(required("storageClassName"), labelSelector("nodeTopology"), immutable("storageClassName nodeTopology")),

	"Role":               required("rules.*.verbs rules.*.apiGroups rules.*.resources"),
	"ClusterRole":        allOf(required("rules.*.verbs"), labelSelector("aggregationRule.clusterRoleSelectors.*")),
	"RoleBinding":        binding("Role", "ClusterRole"),
	"ClusterRoleBinding": binding("ClusterRole"),

	"ClusterTrustBundle": allOf(required("spec.trustBundle"), immutable("spec.signerName"), checkBundleName),

	"DeviceTaintRule":       required("spec.taint.key spec.taint.effect"),
	"ResourceClaim":         allOf(required("spec.devices.requests.*.name"), immutable("spec")),
	"ResourceClaimTemplate": allOf(required("spec.spec.devices.requests.*.name"), immutable("spec")),
	"ResourceSlice":         allOf(required("spec.driver spec.pool.name"), immutable("spec.driver spec.pool.name spec.nodeName")),

	"FlowSchema":                 allOf(required("spec.priorityLevelConfiguration.name"), fromOneTo("spec.matchingPrecedence", 10_000)),
	"PriorityLevelConfiguration": allOf(oneOf("spec.type", "Exempt", "Limited"), when(is("spec.type", "Limited"), required("spec.limited"))),
	"StorageVersionMigration":    allOf(required("spec.resource.resource"), immutable("spec")),
}

var (
	dataRules   = allOf(checkData, when(was("immutable", true), immutable("immutable data binaryData")))
	accessModes = allOf(required("spec.accessModes"),
		oneOf("spec.accessModes.*", "ReadWriteOnce", "ReadWriteOncePod", "ReadOnlyMany", "ReadWriteMany"))
	quotaScopes = []string{
		"Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "PriorityClass", "CrossNamespacePodAffinity",
		"VolumeAttributesClass",
	}
	// plainQuotaKeys are what a quota can limit by a name without "/", besides huge pages.
	plainQuotaKeys = []string{
		"cpu", "requests.cpu", "limits.cpu", "memory", "requests.memory", "limits.memory",
		"ephemeral-storage", "requests.ephemeral-storage", "limits.ephemeral-storage", "requests.storage",
		"configmaps", "persistentvolumeclaims", "pods", "replicationcontrollers", "resourcequotas", "secrets",
		"services", "services.loadbalancers", "services.nodeports",
	}
)

const endpointAddresses = "subsets.*.addresses.*.ip subsets.*.notReadyAddresses.*.ip"

func checkData(_, o *kube.Object) (errs field.ErrorList) {
	size := 0
	seen := map[string]bool{}
	for _, member := range []string{"data", "binaryData"} {
		for key, value := range kube.Field[map[string]any](o, member) {
			for _, complaint := range append(validation.IsConfigMapKey(key), unless(!seen[key], "is in data too")...) {
				errs = append(errs, field.Invalid(field.NewPath(member).Key(key), key, complaint))
			}

			text, _ := value.(string)
			seen[key] = true
			if member == "data" && o.GetKind() == "ConfigMap" {
				size += len(text)
			} else {
				size += base64.RawStdEncoding.DecodedLen(len(strings.TrimRight(text, "=")))
			}
		}
	}

	if size > corev1.MaxSecretSize {
		errs = append(errs, field.TooLong(field.NewPath("data"), "", corev1.MaxSecretSize))
	}

	return errs
}

func secretKeys(secretType corev1.SecretType, keys ...string) rule {
	return when(is("type", string(secretType)), func(_, o *kube.Object) (errs field.ErrorList) {
		for _, key := range keys {
			if _, has := kube.Field[map[string]any](o, "data")[key]; !has {
				errs = append(errs, field.Required(field.NewPath("data").Key(key), ""))
			}
		}
		return errs
	})
}

func checkAmounts(at *field.Path, value any) (errs field.ErrorList) {
	amounts, _ := value.(map[string]any)
	for name, amount := range amounts {
		if strings.HasPrefix(fmt.Sprint(amount), "-") {
			errs = append(errs, field.Invalid(at.Key(name), amount, "must be greater than or equal to 0"))
		}
	}
	return errs
}

// checkQuotaKeys refuses a mistyped key, which would limit nothing.
func checkQuotaKeys(at *field.Path, value any) (errs field.ErrorList) {
	amounts, _ := value.(map[string]any)
	for _, key := range slices.Sorted(maps.Keys(amounts)) {
		isHugePages := strings.HasPrefix(strings.TrimPrefix(key, "requests."), corev1.ResourceHugePagesPrefix)
		isKnown := strings.Contains(key, "/") || isHugePages || slices.Contains(plainQuotaKeys, key)

		unknown := unless(isKnown, "must be a standard resource for quota")
		for _, complaint := range append(validation.IsQualifiedName(key), unknown...) {
			errs = append(errs, field.Invalid(at.Key(key), key, complaint))
		}
	}

	return errs
}

func ports(path string) rule {
	return allOf(fromOneTo(path+".port", 65535), oneOf(path+".protocol", "TCP", "UDP", "SCTP"),
		satisfies(path+".name", validation.IsDNS1123Label))
}

// keepsAddress is false for an update that leaves it to the cluster.
func keepsAddress(_, o *kube.Object) bool {
	return valueAt(o, "spec.type") != "ExternalName" && valueAt(o, "spec.clusterIP") != nil
}

func checkAddress(text string) []string {
	_, err := netip.ParseAddr(text)
	return unless(err == nil, "must be a valid IP address")
}

func checkPrefix(text string) []string {
	prefix, err := netip.ParsePrefix(text)
	return unless(err == nil && prefix == prefix.Masked(), "must be a network such as 10.96.0.0/16")
}

func binding(roleKinds ...string) rule {
	return allOf(required("roleRef.name subjects.*.name"), oneOf("roleRef.apiGroup", rbacv1.GroupName),
		oneOf("roleRef.kind", roleKinds...),
		oneOf("subjects.*.kind", "ServiceAccount", "User", "Group"), immutable("roleRef"))
}

func checkBundleName(_, o *kube.Object) field.ErrorList {
	name := o.GetName()
	signer := kube.Field[string](o, "spec", "signerName")
	if name[:max(strings.LastIndexByte(name, ':'), 0)] != strings.ReplaceAll(signer, "/", ":") {
		return field.ErrorList{
			field.Invalid(field.NewPath("metadata.name"), name,
				`must be SIGNER:NAME with ":" for the signer's "/", or without a signer have no ":"`),
		}
	}
	return nil
}
