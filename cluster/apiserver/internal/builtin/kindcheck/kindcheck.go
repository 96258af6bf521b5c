// Package kindcheck validates the built-in kinds that neither are nor make pods, with the field paths and the types of
// cause that kube-apiserver reports. Some of those paths name no field of the object; clients see them all the same.
// TestValidation in package tooltest compares the two servers.
package kindcheck

import (
	"cmp"
	"context"

	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratchet"
)

// checks lacks the kinds that the packages webhook, policy, crd, aggregator and signing validate.
var checks = map[string]func(value){
	"ConfigMap":     checkConfigMap,
	"Secret":        checkSecret,
	"Event":         checkEvent,
	"Namespace":     checkNamespace,
	"Node":          checkNode,
	"Lease":         checkLease,
	"PriorityClass": checkPriorityClass,
	"RuntimeClass":  checkRuntimeClass,
	"LimitRange":    checkLimitRange,
	"ResourceQuota": checkQuota,

	"Service":       checkService,
	"Endpoints":     checkEndpoints,
	"EndpointSlice": checkEndpointSlice,
	"Ingress":       checkIngress,
	"IngressClass":  checkIngressClass,
	"NetworkPolicy": checkNetworkPolicy,
	"IPAddress":     checkIPAddress,
	"ServiceCIDR":   checkServiceCIDR,

	"PersistentVolume":      checkVolume,
	"PersistentVolumeClaim": checkClaim,
	"StorageClass":          checkStorageClass,
	"VolumeAttachment":      checkAttachment,
	"VolumeAttributesClass": checkAttributesClass,
	"CSIDriver":             checkCSIDriver,
	"CSINode":               checkCSINode,
	"CSIStorageCapacity":    checkStorageCapacity,

	"Role":               checkRole,
	"ClusterRole":        checkRole,
	"RoleBinding":        checkBinding,
	"ClusterRoleBinding": checkBinding,
	"ClusterTrustBundle": checkTrustBundle,

	"DeviceClass":           checkDeviceClass,
	"DeviceTaintRule":       checkDeviceTaintRule,
	"ResourceClaim":         checkResourceClaim,
	"ResourceClaimTemplate": checkResourceClaimTemplate,
	"ResourceSlice":         checkResourceSlice,

	"FlowSchema":                 checkFlowSchema,
	"PriorityLevelConfiguration": checkPriorityLevel,
	"StorageVersionMigration":    checkMigration,
}

// Install adds the rules of a built-in kind to its validation.
func Install(t *kube.Type) {
	check := checks[t.Kind]
	addCheck(t, func(o value) {
		checkFinalizers(t.GroupKind(), o)
		if check != nil {
			check(o)
		}
	})
}

// InstallBare adds the rules that only a bare server has.
func InstallBare(catalog kube.Catalog) {
	for _, t := range catalog {
		if check := bareChecks[t.Kind]; check != nil && t.New != nil {
			addCheck(t, check)
		}
	}
}

// addCheck lets a write keep the faults of the stored object, or of the stored template.
func addCheck(t *kube.Type, check func(value)) {
	earlier := t.Validate
	t.Validate = func(ctx context.Context, c *kube.Change) field.ErrorList {
		errs := findFaults(check, c.Old, c.New)
		if before := cmp.Or(c.Old, c.Draft); len(errs) > 0 && before != nil {
			errs = ratchet.NewFaults(errs, findFaults(check, c.Old, before))
		}

		if earlier == nil {
			return errs
		}
		return append(earlier(ctx, c), errs...)
	}
}

func findFaults(check func(value), old, o *kube.Object) field.ErrorList {
	root := value{raw: o.Object, findings: &findings{isUpdate: old != nil}}
	if old != nil {
		root.stored = old.Object
	}

	check(root)
	return root.errs
}
