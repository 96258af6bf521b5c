package workload

import "cmp"

// readLaterKind reads the source of a volume whose Other is image, nfs or ephemeral. Stored sets may have any fault
// there. So a fault is refused only when a set is written, and leaves a volume that no runner provides.
func (r podReader) readLaterKind(o jsonObject, v *Volume) {
	faults, opened := len(r.Faults), len(r.opened)
	read := *v

	switch v.Other {
	case kindImage:
		r.readImageSource(o.takeObject(kindImage), &read)
	case kindNFS:
		read.NFS = readNFSSource(o.takeObject(kindNFS))
	case kindEphemeral:
		read.Ephemeral = readEphemeralSource(o.takeObject(kindEphemeral))
	default:
		return
	}

	for _, source := range r.opened[opened:] {
		source.refuseMisspellings()
		*source.missed = nil
	}

	if len(r.Faults) == faults {
		*v = read
		return
	}

	r.nearMisses = append(r.nearMisses, r.Faults[faults:]...)
	r.Faults = r.Faults[:faults]
	o.markUnread(v.Other)
}

func (r podReader) readImageSource(source jsonObject, v *Volume) {
	source.requireFields("reference")
	v.Image = source.takeString("reference")
	v.PullPolicy = PullPolicy(source.takeString("pullPolicy"))

	checkOneOf(r.validator, source.pathOf("pullPolicy"), v.PullPolicy, PullAlways, PullIfNotPresent, PullNever)
	r.Check(source.pathOf("reference"), checkImageName(v.Image))
}

func readNFSSource(source jsonObject) *NFS {
	source.requireFields("server", "path")
	export := &NFS{
		Server:   source.takeString("server"),
		Path:     source.takeString("path"),
		ReadOnly: source.takeBool("readOnly"),
	}

	source.r.checkNFS(source.path+".", *export)
	return export
}

func readEphemeralSource(source jsonObject) *Claim {
	source.requireFields("volumeClaimTemplate")
	template := source.takeObject("volumeClaimTemplate")
	c := readClaimSpec(template.takeObject("spec"))

	// A Claim has no labels and annotations. The API server gives them to the claim's object.
	meta := template.takeObject("metadata")
	meta.takeLabels("labels")
	meta.dropFields("creationTimestamp")
	if class, has := meta.takeStringMap("annotations")[annotationClass]; has {
		c.Class = cmp.Or(class, NoClass)
	}

	return &c
}
