package workload

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// StorageClassFromManifest converts the JSON manifest of a storage.k8s.io/v1 StorageClass. The results are as for
// [ClaimFromManifest].
func StorageClassFromManifest(data json.RawMessage) (c StorageClass, unread []string, err error) {
	r, err := openManifest(data, map[string][]string{"StorageClass": {"storage.k8s.io/v1"}})
	if err != nil {
		return StorageClass{}, nil, err
	}

	o := r.root
	r.Object = r.kind + " " + r.name
	o.requireFields("provisioner")
	o.convertsTo("provisioner", "provisioner")
	o.convertsTo("allowedTopologies", "nodes")
	c = StorageClass{
		Name:        r.name,
		Provisioner: o.takeString("provisioner"),
		Parameters:  o.takeStringMap("parameters"),
		Expandable:  o.takeBool("allowVolumeExpansion"),
		Default: r.annotations["storageclass.kubernetes.io/is-default-class"] == "true" ||
			r.annotations["storageclass.beta.kubernetes.io/is-default-class"] == "true",
		Immediate: takeOneOf(o, "volumeBindingMode", "Immediate", "WaitForFirstConsumer") == "Immediate",
		Retain:    takeOneOf(o, "reclaimPolicy", "Delete", "Retain") == "Retain",
	}
	c.External = c.isCSI()
	if c.IsExternal() {
		c.MountOptions = o.takeStrings("mountOptions")
	}

	for _, topology := range o.takeObjects("allowedTopologies") {
		var term scheduler.NodeTerm
		for _, e := range topology.takeObjects("matchLabelExpressions") {
			term.Labels = append(term.Labels, clusterparts.Requirement{
				Key:      e.takeString("key"),
				Operator: clusterparts.OpIn,
				Values:   e.takeStrings("values"),
			})
		}
		c.Nodes = append(c.Nodes, term)
	}

	unread, err = r.finishReading(c.Validate)
	if err != nil {
		return StorageClass{}, nil, err
	}

	return c, unread, nil
}

// PersistentVolumeFromManifest converts the JSON manifest of a v1 PersistentVolume. The results are as for
// [ClaimFromManifest]. A source other than hostPath, local, nfs and csi becomes Other, as does the volumeMode Block. If
// the csi driver is one of the built-in drivers, the volume's nodeAffinity must name one host.
func PersistentVolumeFromManifest(data json.RawMessage) (v PersistentVolume, unread []string, err error) {
	r, err := openManifest(data, map[string][]string{"PersistentVolume": {"v1"}})
	if err != nil {
		return PersistentVolume{}, nil, err
	}

	spec := r.root.takeObject("spec")
	r.Object = r.kind + " " + r.name
	capacity := spec.takeObject("capacity")
	capacity.requireFields("storage")
	capacity.convertsTo("storage", "size")

	for converted, name := range map[string]string{
		"modes": "accessModes",
		"class": "storageClassName",
		"claim": "claimRef",
		"nodes": "nodeAffinity",
	} {
		spec.convertsTo(name, converted)
	}

	v = PersistentVolume{
		Name:   r.name,
		Labels: r.labels,
		Size:   capacity.takeQuantity("storage", "storage"),
		Modes:  takeAccessModes(spec),
	}

	v.Class = classOf(r.annotations, spec.takeString("storageClassName"))
	if v.Class == NoClass {
		v.Class = ""
	}

	v.Provisioner = r.annotations["pv.kubernetes.io/provisioned-by"]
	if manifest.LabelKey(v.Provisioner) != "" {
		v.Provisioner = ""
	}

	if ref := spec.takeObject("claimRef"); len(ref.fields) > 0 {
		uid, _ := ref.fields["uid"].(string)
		if v.Provisioner != "" && !r.exported && isFreshReference(uid, r.annotations) {
			v.ClaimUID = uid
		}

		ref.dropFields("apiVersion", "kind", "uid", "resourceVersion")
		v.Claim = cmp.Or(ref.takeString("namespace"), "default") + "/" + ref.takeString("name")
	}

	for _, term := range spec.takeObject("nodeAffinity").takeObject("required").takeObjects("nodeSelectorTerms") {
		v.Nodes = append(v.Nodes, scheduler.NodeTerm{
			Labels: takeRequirements(term, "matchExpressions"),
			Names:  takeRequirements(term, "matchFields"),
		})
	}

	policy := takeOneOf(spec, "persistentVolumeReclaimPolicy", "Retain", "Delete", "Recycle")
	readPersistentSource(spec, &v)
	if isBuiltIn(v.Driver) {
		spec.convertsTo("nodeAffinity", "node")
		v.Node = findOnlyNode(v.Nodes)
	}

	v.DeleteWithClaim = policy == "Delete" && (v.Driver != "" || v.Provisioner != "")
	if !v.DeleteWithClaim && policy != "Retain" {
		spec.markUnread("persistentVolumeReclaimPolicy")
	}

	unread, err = r.finishReading(v.Validate)
	if err != nil {
		return PersistentVolume{}, nil, err
	}

	return v, unread, nil
}

// isFreshReference is false for a volume that was exported from Kubernetes, whose UIDs have another version, or that
// has been bound here before. Such a volume waits for a claim of its name, and must not be given up for deletion.
func isFreshReference(uid string, annotations map[string]string) bool {
	const versionAt = 14
	return len(uid) == uidLength && uid[versionAt] == '8' && annotations[schema.AnnotationBoundByController] == ""
}

// findOnlyNode returns the host name that all terms demand, or "".
func findOnlyNode(terms []scheduler.NodeTerm) (node string) {
	for _, t := range terms {
		i := slices.IndexFunc(t.Labels, func(r clusterparts.Requirement) bool {
			return r.Key == clusterparts.LabelHostname && r.Operator == clusterparts.OpIn && len(r.Values) == 1 &&
				(node == "" || node == r.Values[0])
		})
		if i < 0 {
			return ""
		}
		node = t.Labels[i].Values[0]
	}

	return node
}

func takeRequirements(term jsonObject, name string) (all []clusterparts.Requirement) {
	for _, e := range term.takeObjects(name) {
		all = append(all, clusterparts.Requirement{
			Key:      e.takeString("key"),
			Operator: clusterparts.Operator(e.takeString("operator")),
			Values:   e.takeStrings("values"),
		})
	}
	return all
}

// readPersistentSource comes last, when each object that is left in spec is a source.
func readPersistentSource(spec jsonObject, v *PersistentVolume) {
	var sources []string
	for _, name := range slices.Sorted(maps.Keys(spec.fields)) {
		if _, isObject := spec.fields[name].(map[string]any); isObject {
			sources = append(sources, name)
		}
	}

	known := slices.DeleteFunc([]string{"hostPath", "local", "csi"}, func(name string) bool {
		return !spec.hasField(name)
	})

	spec.dropIfEqual("volumeMode", "Filesystem")
	switch {
	case len(known) > 1 || len(known)+len(sources) == 0:
		spec.r.Add("spec", "must have one source, such as hostPath, local or csi")
	case spec.hasField("volumeMode"):
		v.Other = otherBlockDevice
	case len(known) == 0 && sources[0] == kindNFS:
		spec.convertsTo("mountOptions", "mountOptions")
		v.NFS, v.Other = readNFSSource(spec.takeObject(kindNFS)), kindNFS
		v.MountOptions = spec.takeStrings("mountOptions")
	case len(known) == 0:
		v.Other = sources[0]
	case known[0] == "csi":
		readCSISource(spec.takeObject("csi"), v)
		if v.IsCSI() {
			v.MountOptions = spec.takeStrings("mountOptions")
		}
	default:
		source := spec.takeObject(known[0])
		source.requireFields("path")
		source.convertsTo("path", "path")
		source.convertsTo("type", "pathType")

		v.Path = source.takeString("path")
		v.PathType = "Directory"
		v.Local = known[0] == "local"
		if !v.Local {
			v.PathType = source.takeString("type")
		} else if len(v.Nodes) == 0 {
			spec.r.AddAs(manifest.Required, spec.pathOf("nodeAffinity"), "is required with local")
		}
	}
}

func readCSISource(csi jsonObject, v *PersistentVolume) {
	csi.requireFields("driver", "volumeHandle")
	csi.convertsTo("driver", "driver")

	v.Driver = csi.takeString("driver")
	v.Handle = csi.takeString("volumeHandle")
	v.FSType = csi.takeString("fsType")

	v.ReadOnly = csi.takeBool("readOnly")
	v.Attributes = csi.takeStringMap("volumeAttributes")
	for use, name := range map[string]string{
		"controller-publish": "controllerPublishSecretRef",
		"controller-expand":  "controllerExpandSecretRef",
		"node-stage":         "nodeStageSecretRef",
		"node-publish":       "nodePublishSecretRef",
		"node-expand":        "nodeExpandSecretRef",
	} {
		if ref := csi.takeObject(name); ref.isPresent() {
			csi.convertsTo(name, "secrets."+use)
			if v.Secrets == nil {
				v.Secrets = map[string]string{}
			}
			v.Secrets[use] = ref.takeString("namespace") + "/" + ref.takeString("name")
		}
	}
}
