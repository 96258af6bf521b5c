package schema

import "errors"

// UnboundClaimError becomes the message of a pod whose claim can get no volume.
func UnboundClaimError(claimKey, why string) error {
	return errors.New("it waits for the claim " + claimKey + ": " + why)
}
