package kindcheck

import (
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
)

func checkClaim(o value) {
	spec := o.at("spec")
	o.add(podcheck.ClaimSpec(typed[corev1.PersistentVolumeClaimSpec](spec), spec.path)...)

	if o.isUpdate {
		checkClaimUpdate(o)
		checkClaimStatus(o.at("status"))
	}
}

func checkClaimUpdate(o value) {
	spec := o.at("spec")
	mutable := []string{"resources", "volumeAttributesClassName"} // see checkClaimSize
	if !spec.at("volumeName").old().isSet() {
		mutable = append(mutable, "volumeName")
	}

	// A class may be named late, or move from the annotation to the field.
	class := spec.at("storageClassName")
	annotated := o.at("metadata.annotations").key(corev1.BetaStorageClassAnnotation)
	if !class.old().isSet() && class.isSet() && (!annotated.old().isSet() || class.is(annotated.old().text())) {
		mutable = append(mutable, "storageClassName")
	} else {
		annotated.immutable()
	}

	hasChanged := spec.without(mutable...).hasChanged() || spec.at("resources.limits").hasChanged()
	spec.forbiddenIf(hasChanged, immutableClaim)
	spec.at("volumeMode").reportedAt(o.at("volumeMode")).immutable()

	class = spec.at("volumeAttributesClassName")
	class.forbiddenIf(class.hasChanged() && class.isEmpty() && o.at("status.currentVolumeAttributesClassName").isSet(),
		"may not be removed once it has been applied")
}

const immutableClaim = "spec is immutable after creation, but for the size and the attributes class of a bound claim"

func checkClaimStatus(status value) {
	for _, list := range status.present("capacity", "allocatedResources") {
		for name, amount := range list.entries() {
			checkAmount(name, amount)
		}
	}

	for _, list := range status.present("allocatedResources", "allocatedResourceStatuses") {
		for name := range list.entries() {
			list.with(name).match(qualifiedName)
			if !strings.Contains(name, "/") {
				list.with(name).oneOf(string(corev1.ResourceStorage))
			}
		}
	}

	states := status.at("allocatedResourceStatuses")
	for _, state := range states.entries() {
		state.reportedAt(states).oneOf("ControllerResizeInProgress", "ControllerResizeInfeasible",
			"NodeResizePending", "NodeResizeInProgress", "NodeResizeInfeasible")
	}
}
