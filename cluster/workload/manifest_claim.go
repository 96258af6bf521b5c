package workload

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

const annotationClass = "volume.beta.kubernetes.io/storage-class" // it precedes storageClassName

// ClaimFromManifest converts the JSON manifest of a v1 PersistentVolumeClaim, and also returns the paths of the fields
// that are ignored. A dataSource or the volumeMode Block sets Claim.Other, and a dataSource also Claim.Source. A claim
// that kubectl has exported loses its volumeName if that volume was provisioned. The error joins a
// *clusterparts.FieldError for each invalid field.
func ClaimFromManifest(data json.RawMessage) (c Claim, unread []string, err error) {
	r, err := openManifest(data, map[string][]string{"PersistentVolumeClaim": {"v1"}})
	if err != nil {
		return Claim{}, nil, err
	}

	c = readClaimSpec(r.root.takeObject("spec"))
	if r.exported && strings.HasPrefix(c.Volume, "pvc-") { // if it is exported too, it is reserved for the claim
		c.Volume = ""
	}

	c.Namespace = r.namespace
	c.Name = r.name
	c.Class = classOf(r.annotations, c.Class)
	unread, err = r.finishReading(c.Validate)
	if err != nil {
		return Claim{}, nil, err
	}

	return c, unread, nil
}

func classOf(annotations map[string]string, inSpec string) string {
	if class, has := annotations[annotationClass]; has {
		return cmp.Or(class, NoClass)
	}
	return inSpec
}

func (r *manifestReader) readClaimTemplate(template jsonObject, earlier []Claim) Claim {
	template.dropFields("apiVersion", "kind", "status")
	c := readClaimSpec(template.takeObject("spec"))
	meta := template.takeObject("metadata")

	annotations, _ := meta.fields["annotations"].(map[string]any)
	if class, has := annotations[annotationClass].(string); has {
		c.Class = cmp.Or(class, NoClass)
	}

	meta.dropFields("namespace", "creationTimestamp", "labels", "annotations") // a Claim has none
	c.Name = meta.takeString("name")
	r.checkClaimTemplate(meta.path+".", Claim{Name: c.Name}, earlier)
	return c
}

func readClaimSpec(spec jsonObject) Claim {
	requests := spec.takeObject("resources").takeObject("requests")
	requests.requireFields("storage")

	c := Claim{Modes: takeAccessModes(spec), Size: requests.takeQuantity("storage", "storage")}
	if spec.hasField("storageClassName") {
		c.Class = spec.takeString("storageClassName")
		if c.Class != "" {
			spec.r.Check(spec.pathOf("storageClassName"), manifest.DNSSubdomain(c.Class))
		}
		c.Class = cmp.Or(c.Class, NoClass)
	}

	// Stored sets may have any fault in the fields that follow, so these are refused only when a set is written.
	r := spec.r
	faults := len(spec.r.Faults)
	missed := len(*spec.missed)
	r.noteNearMisses(spec.path, spec.fields, "volumeName", "selector", "dataSource", "dataSourceRef", "volumeMode")
	readClaimChoice(spec, &c)
	*spec.missed = (*spec.missed)[:missed]

	if len(r.Faults) > faults {
		r.nearMisses = append(r.nearMisses, r.Faults[faults:]...)
		r.Faults = r.Faults[:faults]
		c.Modes = 0
		c.Volume = ""
		c.Selector = ""
		c.Source = DataSource{}
		c.Other = "invalid fields"
	}

	return c
}

func readClaimChoice(spec jsonObject, c *Claim) {
	spec.r.checkModes(spec.pathOf("accessModes"), c.Modes)
	c.Volume = spec.takeString("volumeName")
	if c.Volume != "" {
		spec.r.Check(spec.pathOf("volumeName"), manifest.DNSSubdomain(c.Volume))
	}

	var selector *clusterparts.Selector
	decode := func(data []byte) error { return json.Unmarshal(data, &selector) }
	value := spec.takeValue("selector")
	if value != nil && spec.r.decodeKnownFields(spec.pathOf("selector"), value, decode) && !selector.Empty() {
		c.Selector = selector.String()
		spec.r.Check(spec.pathOf("selector"), checkClaimSelector(c.Selector))
	}

	spec.dropIfEqual("volumeMode", "Filesystem")
	isBlock := spec.hasField("volumeMode")
	if isBlock {
		c.Other = "a block device"
	}

	for _, name := range []string{"dataSource", "dataSourceRef"} {
		spec.dropIfEqual(name, struct{}{})
		if spec.hasField(name) && !isBlock {
			c.Other = otherDataSource
			c.Source = takeDataSource(spec, name)
		}
	}
}

// takeDataSource leaves a source unread that earlier releases have stored, and that no provisioner could use.
func takeDataSource(spec jsonObject, name string) DataSource {
	fields, _ := spec.fields[name].(map[string]any)
	text := func(member string) string {
		value, _ := fields[member].(string)
		return value
	}

	s := DataSource{Group: text("apiGroup"), Kind: text("kind"), Namespace: text("namespace"), Name: text("name")}
	if checkDataSource(s) != "" {
		return DataSource{}
	}

	spec.dropFields(name)
	return s
}

func takeAccessModes(spec jsonObject) (modes AccessModes) {
	spec.requireFields("accessModes")
	paths, values := spec.takeList("accessModes")
	for i, value := range values {
		name := expectJSON[string](spec.r, paths[i], value, "a string")
		checkOneOf(spec.r.validator, paths[i], name, accessModeNames...)
		if bit := slices.Index(accessModeNames, name); bit >= 0 {
			modes |= 1 << bit
		}
	}

	if modes == ReadWriteOnce {
		return 0
	}

	return modes
}
