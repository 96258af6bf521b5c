package schema

import "errors"

// AnnotationBoundByController is on each volume of an external provisioner that has had a claim.
const AnnotationBoundByController = "pv.kubernetes.io/bound-by-controller"

// UnboundClaimError becomes the message of a pod whose claim can get no volume.
func UnboundClaimError(claimKey, why string) error {
	return errors.New("it waits for the claim " + claimKey + ": " + why)
}

// ForeignClaimError becomes the message of a pod whose ephemeral volume finds a claim of its name that is not the
// pod's. wasOwn means that the claim is from before the pod has moved, and so is about to be replaced.
func ForeignClaimError(claimKey string, wasOwn bool) error {
	if wasOwn {
		return UnboundClaimError(claimKey, "the claim of its earlier placement is being deleted")
	}
	return UnboundClaimError(claimKey, "a claim of that name exists, and was not created for this pod")
}

// UncreatedClaimMessage is the message of a pod whose ephemeral volume gets no claim.
func UncreatedClaimMessage(claimKey, why string) string {
	return UnboundClaimError(claimKey, "it cannot be created: "+why).Error()
}
