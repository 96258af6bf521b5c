package podcheck

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

func checkClaimSpec(at place, spec *corev1.PersistentVolumeClaimSpec) {
	modes := at.in("accessModes")
	modes.requireIf(len(spec.AccessModes) == 0, "at least 1 access mode is required")
	for _, mode := range spec.AccessModes {
		oneOf(modes, mode, "ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod")
	}

	if slices.Contains(spec.AccessModes, corev1.ReadWriteOncePod) {
		modes.forbidIf(slices.Min(spec.AccessModes) != slices.Max(spec.AccessModes),
			"ReadWriteOncePod excludes the other modes")
	}

	size, hasSize := spec.Resources.Requests[corev1.ResourceStorage]
	at.in("resources").key("storage").requireIf(!hasSize, "")
	at.in("resources").key("storage").invalidIf(hasSize && size.Sign() <= 0, "must be greater than zero")

	checkSelector(at.in("selector"), spec.Selector)
	at.in("storageClassName").optional(valueOf(spec.StorageClassName), subdomain)
	at.in("volumeAttributesClassName").optional(valueOf(spec.VolumeAttributesClassName), subdomain)
	oneOfIfSet(at.in("volumeMode"), spec.VolumeMode, "Block", "Filesystem")

	ifSet(at.in("dataSource"), spec.DataSource, checkDataSource)
	if ref := spec.DataSourceRef; ref != nil {
		local := &corev1.TypedLocalObjectReference{APIGroup: ref.APIGroup, Kind: ref.Kind, Name: ref.Name}
		checkDataSource(at.in("dataSourceRef"), local)
		at.in("dataSourceRef.namespace").optional(valueOf(ref.Namespace), dnsLabel)
		at.invalidIf(spec.DataSource != nil && (valueOf(ref.Namespace) != "" || !isSame(spec.DataSource, local)),
			"dataSource must match dataSourceRef")
	}
}

func checkDataSource(at place, ref *corev1.TypedLocalObjectReference) {
	at.in("name").required(ref.Name)
	at.in("kind").required(ref.Kind)
	at.in("apiGroup").optional(valueOf(ref.APIGroup), subdomain)
	at.invalidIf(valueOf(ref.APIGroup) == "" && ref.Kind != "PersistentVolumeClaim",
		"must be a PersistentVolumeClaim, or have an apiGroup")
}
