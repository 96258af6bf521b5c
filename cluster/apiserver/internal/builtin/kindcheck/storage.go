package kindcheck

import "k8s.io/apimachinery/pkg/util/validation/field"

func checkStorageClass(o value) {
	o.at("provisioner").require(inAnyCase(qualifiedName))
	checkParameters(o.at("parameters"))
	if policy := o.at("reclaimPolicy"); !policy.isEmpty() {
		policy.oneOf("Delete", "Retain")
	}

	o.at("volumeBindingMode").oneOf("Immediate", "WaitForFirstConsumer")
	o.at("volumeBindingMode").immutable()
	o.frozenMembers("parameters", "provisioner", "reclaimPolicy")

	terms := o.at("allowedTopologies").column("matchLabelExpressions")
	unique(terms)
	for _, term := range terms {
		if term.isEmpty() {
			term.add(field.Duplicate(term.path, "")) // Kubernetes' cause for an empty term
		}

		unique(term.column("key"))
		for _, expression := range term.items() {
			expression.at("key").match(qualifiedName)
			expression.at("values").require()
			unique(expression.at("values").items())
		}
	}
}

func checkParameters(parameters value) {
	parameters.maxItems(512)
	parameters.invalidIf(parameters.hasKey(""), "may not have an empty key")

	size := 0
	for key, entry := range parameters.entries() {
		size += len(key) + entry.length()
	}
	parameters.limitSize(size, 256<<10)
}

func checkAttributesClass(o value) {
	o.at("driverName").require(inAnyCase(qualifiedName))
	o.frozenMembers("driverName", "parameters")

	parameters := o.at("parameters")
	parameters.require()
	checkParameters(parameters)
}

func checkAttachment(o value) {
	spec := o.at("spec")
	spec.immutable()
	spec.at("nodeName").match(subdomain)
	if o.isUpdate {
		spec.at("attacher").require()
	} else {
		checkDriverName(spec.at("attacher"))
	}

	source := spec.at("source")
	source.require()
	source.forbiddenIf(source.length() > 1, "must have either persistentVolumeName or inlineVolumeSpec")
	if name := source.at("persistentVolumeName"); name.isSet() {
		name.require()
		name.match(subdomain)
	}
	if inline := source.at("inlineVolumeSpec"); inline.isSet() {
		inline.at("csi").require()
		checkAccessModes(inline.at("accessModes"))
		checkVolumeSource(inline)
	}

	for _, failure := range o.at("status").present("attachError", "detachError") {
		failure.at("message").maxBytes(1024)
		failure.at("errorCode").atLeast(0)
	}
}

func checkCSIDriver(o value) {
	spec := o.at("spec")
	spec.immutableMembers("attachRequired", "volumeLifecycleModes")
	spec.at("fsGroupPolicy").oneOf("File", "None", "ReadWriteOnceWithFSType")
	spec.at("nodeAllocatableUpdatePeriodSeconds").atLeast(10)

	modes := spec.at("volumeLifecycleModes")
	for _, mode := range modes.items() {
		mode.reportedAt(modes).oneOf("Persistent", "Ephemeral")
	}

	tokens := spec.at("tokenRequests")
	unique(tokens.column("audience"))
	for _, lifetime := range tokens.column("expirationSeconds") {
		lifetime.between(600, 1<<32)
	}
}

func checkCSINode(o value) {
	drivers := o.at("spec.drivers")
	unique(drivers.column("name"))

	stored := map[string]any{}
	for _, driver := range drivers.old().items() {
		stored[driver.at("name").text()] = driver.raw
	}

	for _, driver := range drivers.items() {
		checkDriverName(driver.at("name"))
		driver.at("nodeID").require(upTo(256))
		driver.at("allocatable.count").atLeast(0)

		keys := driver.at("topologyKeys").items()
		unique(keys)
		for _, key := range keys {
			key.require()
			key.match(qualifiedName)
		}

		driver.stored = stored[driver.at("name").text()]
		if driver.old().isSet() {
			driver.without("allocatable").reportedAt(drivers).immutable()
		}
	}
}

func checkStorageCapacity(o value) {
	o.at("storageClassName").match(subdomain)
	checkSelector(o.at("nodeTopology"))
	checkAmount("storage", o.at("capacity"))
	o.immutableMembers("storageClassName", "nodeTopology")
}
