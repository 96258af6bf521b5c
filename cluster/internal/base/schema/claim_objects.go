package schema

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// Sides, followed by the store key of a row, has the metadata that only Kubernetes' API can give the row's object.
const Sides = "/cluster/kube/sides/"

// ClaimProtection is the finalizer that the API shows for the rule that a deleted claim stays while a pod uses it.
const ClaimProtection = "kubernetes.io/pvc-protection"

// DirectoryClass is the built-in class of plain directories. It needs no row, and is the default while no row is.
const DirectoryClass = "local-directory"

// LocalPathClass is the class that k3s installs, so that manifests from there name it and do not define it. It gives
// plain directories while it has no row.
const LocalPathClass = "local-path"

// DirectoryVolume returns the name of the PersistentVolume that stands for a claim's directory in the API. That volume
// gets a row only if it outlasts the claim, so its name leads to the claim. The checksum keeps it apart from the names
// that people choose. Stored manifests carry the result, so it must never change.
func DirectoryVolume(claimKey string) string {
	return fmt.Sprintf("pvc-%.4x.%s", sha256.Sum256([]byte(claimKey)), strings.Replace(claimKey, "/", ".", 1))
}

// ClaimOfDirectory is the inverse of [DirectoryVolume]. It returns "" for the name of any other volume.
func ClaimOfDirectory(volume string) (claimKey string) {
	_, rest, _ := strings.Cut(volume, ".")
	claimKey = strings.Replace(rest, ".", "/", 1)
	if DirectoryVolume(claimKey) != volume {
		return ""
	}
	return claimKey
}
