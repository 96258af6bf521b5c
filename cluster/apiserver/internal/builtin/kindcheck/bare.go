package kindcheck

// bareChecks has Kubernetes' rules that only a bare server keeps, because a cluster has a use for what they refuse: its
// processes may listen on loopback, and a claim may be resized while it waits for its first pod.
var bareChecks = map[string]func(value){
	"Service": func(o value) { checkRoutable(o.at("spec.externalIPs").items()) },
	"Endpoints": func(o value) {
		for _, subset := range o.at("subsets").items() {
			checkRoutable(subset.at("addresses").column("ip"))
			checkRoutable(subset.at("notReadyAddresses").column("ip"))
		}
	},
	"EndpointSlice": func(o value) {
		o.at("endpoints").maxItems(1000)
		for _, addresses := range o.at("endpoints").column("addresses") {
			checkRoutable(addresses.items())
		}
	},
	"PersistentVolumeClaim": checkClaimSize,
}

func checkRoutable(addresses []value) {
	for _, address := range addresses {
		address.match(routableAddress)
	}
}

func checkClaimSize(o value) {
	spec := o.at("spec")
	size := spec.at("resources.requests.storage")
	growth := size.quantity().Cmp(*size.old().quantity())

	hasChanged := o.isUpdate && growth != 0 || spec.at("volumeAttributesClassName").hasChanged()
	spec.forbiddenIf(hasChanged && !o.at("status.phase").is("Bound"), immutableClaim)
	size.forbiddenIf(o.isUpdate && growth < 0 && size.quantity().Cmp(*o.at("status.capacity.storage").quantity()) <= 0,
		"can only be lowered to more than status.capacity")
}
