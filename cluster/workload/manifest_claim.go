package workload

import (
	"encoding/json"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// ClaimFromManifest converts the JSON manifest of a v1 PersistentVolumeClaim, and also returns the paths of the fields that the
// Claim leaves out. The claim is a directory on one node, so each access mode but ReadWriteOnce is among them. The error joins
// a *clusterparts.FieldError for each invalid field.
func ClaimFromManifest(data json.RawMessage) (c Claim, unread []string, err error) {
	r, err := openManifest(data, map[string][]string{"PersistentVolumeClaim": {"v1"}})
	if err != nil {
		return Claim{}, nil, err
	}
	spec := r.root.takeObject("spec")
	if r.exported {
		spec.dropFields("volumeName")
	}
	c = readClaimSpec(spec)
	c.Namespace, c.Name = r.namespace, r.name
	if unread, err = r.finishReading(c.Validate); err != nil {
		return Claim{}, nil, err
	}
	return c, unread, nil
}

func (r *manifestReader) readClaimTemplate(template jsonObject, earlier []Claim) Claim {
	template.dropFields("apiVersion", "kind", "status")
	c, meta := readClaimSpec(template.takeObject("spec")), template.takeObject("metadata")
	meta.dropFields("namespace", "creationTimestamp", "labels", "annotations") // a Claim has none
	c.Name = meta.takeString("name")
	r.checkClaimTemplate(meta.path+".", Claim{Name: c.Name}, earlier)
	return c
}

func readClaimSpec(spec jsonObject) Claim {
	spec.requireFields("accessModes")
	paths, modes := spec.takeList("accessModes")
	for i, value := range modes {
		mode := expectJSON[string](spec.r, paths[i], value, "a string")
		checkOneOf(spec.r.validator, paths[i], mode, "ReadWriteOnce", "ReadWriteOncePod", "ReadWriteMany", "ReadOnlyMany")
		if mode != "ReadWriteOnce" {
			spec.r.unread = append(spec.r.unread, paths[i])
		}
	}
	spec.dropIfEqual("volumeMode", "Filesystem")
	requests := spec.takeObject("resources").takeObject("requests")
	requests.requireFields("storage")
	c := Claim{Class: spec.takeString("storageClassName"), Size: requests.takeQuantity("storage", "storage")}
	if c.Class != "" {
		spec.r.Check(spec.pathOf("storageClassName"), manifest.DNSSubdomain(c.Class))
	}
	return c
}
