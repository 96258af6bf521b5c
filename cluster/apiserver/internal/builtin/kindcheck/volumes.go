package kindcheck

import (
	"path"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// volumeSources has each source of a PersistentVolume, with the members that the source needs.
var volumeSources = map[string]string{
	"awsElasticBlockStore": "volumeID",
	"azureDisk":            "diskName diskURI",
	"azureFile":            "secretName shareName",
	"cephfs":               "monitors",
	"cinder":               "volumeID",
	"csi":                  "volumeHandle",
	"fc":                   "",
	"flexVolume":           "driver",
	"flocker":              "",
	"gcePersistentDisk":    "pdName",
	"glusterfs":            "endpoints path",
	"hostPath":             "path",
	"iscsi":                "targetPortal iqn",
	"local":                "path",
	"nfs":                  "server path",
	"photonPersistentDisk": "pdID",
	"portworxVolume":       "volumeID",
	"quobyte":              "registry volume",
	"rbd":                  "monitors image",
	"scaleIO":              "gateway system volumeName",
	"storageos":            "volumeName",
	"vsphereVolume":        "volumePath",
}

func checkVolume(o value) {
	spec := o.at("spec")
	checkAccessModes(spec.at("accessModes"))
	checkCapacity(spec.at("capacity"))
	checkVolumeSource(spec)
	checkKeptSource(spec)

	spec.at("storageClassName").match(subdomain)
	spec.at("volumeMode").oneOf("Block", "Filesystem")
	spec.at("volumeMode").reportedAt(o.at("volumeMode")).immutable()

	policy := spec.at("persistentVolumeReclaimPolicy")
	policy.oneOf("Delete", "Recycle", "Retain")
	policy.forbiddenIf(policy.is("Recycle") && path.Clean(spec.at("hostPath.path").text()) == "/",
		"may not be Recycle for a node's root directory")

	affinity := spec.at("nodeAffinity")
	affinity.missingIf(spec.at("local").isSet() && !affinity.isSet(), "a local volume is on certain nodes")
	affinity.at("required").missingIf(affinity.isSet() && affinity.isEmpty(), "")
	checkNodeSelector(affinity.at("required"))
	if affinity.old().isSet() {
		affinity.reportedAt(o.at("nodeAffinity")).immutable()
	}

	class := spec.at("volumeAttributesClassName")
	class.forbiddenIf(class.old().isSet() && !class.isSet(), "may not be removed")
	if class.isSet() {
		class.require(subdomain)
		spec.at("csi").missingIf(!spec.at("csi").isSet(), "only such volumes have a volumeAttributesClassName")
	}
}

func checkAccessModes(modes value) {
	modes.require()
	for _, mode := range modes.items() {
		mode.reportedAt(modes).oneOf("ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod")
	}

	modes.forbiddenIf(modes.contains("ReadWriteOncePod") && len(setOf(modes)) > 1,
		"may not have other modes beside ReadWriteOncePod")
}

func checkCapacity(capacity value) {
	capacity.require()
	if capacity.isEmpty() {
		capacity.orEmpty().oneOf(string(corev1.ResourceStorage))
	}

	for name, amount := range capacity.entries() {
		capacity.with(name).oneOf(string(corev1.ResourceStorage))
		amount.invalidIf(amount.quantity().Sign() <= 0, "must be greater than zero")
	}
}

func checkVolumeSource(spec value) {
	count := 0
	for name := range spec.entries() {
		needed, isSource := volumeSources[name]
		if !isSource {
			continue
		}

		count++
		spec.at(name).forbiddenIf(count > 1, "a volume has only one source")
		for member := range strings.FieldsSeq(needed) {
			spec.at(name).at(member).require()
		}
	}

	spec.missingIf(count == 0, "must have a source, such as csi, local or nfs")

	spec.at("nfs.path").match(absolutePath)
	spec.at("local.path").match(noParentSteps)
	spec.at("hostPath.path").match(noParentSteps)
	spec.at("hostPath.type").oneOf("", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File",
		"FileOrCreate", "Socket")
	spec.at("azureDisk.cachingMode").oneOf("None", "ReadOnly", "ReadWrite")
	spec.at("azureDisk.kind").oneOf("Dedicated", "Managed", "Shared")
	for _, n := range spec.present("iscsi.lun", "fc.lun", "gcePersistentDisk.partition",
		"awsElasticBlockStore.partition") {
		n.between(0, 255)
	}

	if csi := spec.at("csi"); csi.isSet() {
		checkDriverName(csi.at("driver"))
		for _, secret := range csi.present("controllerPublishSecretRef", "controllerExpandSecretRef",
			"nodePublishSecretRef", "nodeExpandSecretRef") {
			secret.at("name").require(subdomain)
			secret.at("namespace").require(dnsLabel)
		}
	}
}

// checkKeptSource lets an update add the secret for expansion, and change nothing else of the source.
func checkKeptSource(spec value) {
	const addable = "controllerExpandSecretRef"
	hasChanged := false
	for name := range volumeSources {
		source := spec.at(name)
		if !source.at(addable).old().isSet() {
			source = source.without(addable)
		}
		hasChanged = hasChanged || source.hasChanged()
	}

	spec.at("persistentvolumesource").forbiddenIf(hasChanged, "the source of a volume is immutable after creation")
}
