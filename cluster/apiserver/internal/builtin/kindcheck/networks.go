package kindcheck

import "net/netip"

func checkNetworkPolicy(o value) {
	spec := o.at("spec")
	checkSelector(spec.at("podSelector"))

	for _, rule := range append(spec.at("ingress").items(), spec.at("egress").items()...) {
		for _, port := range rule.at("ports").items() {
			checkPortRange(port)
		}
		for _, peer := range append(rule.at("from").items(), rule.at("to").items()...) {
			checkPeer(peer)
		}
	}

	types := spec.at("policyTypes")
	types.invalidIf(types.length() > 2, "may have at most two items")
	for _, policyType := range types.items() {
		policyType.oneOf("Ingress", "Egress")
	}
}

func checkPortRange(ports value) {
	ports.at("protocol").oneOf(protocols...)
	first := ports.at("port")
	checkPort(first)

	if last := ports.at("endPort"); last.isSet() {
		_, isNumber := first.raw.(int64)
		last.invalidIf(!isNumber, "needs a port that is a number")
		last.between(max(first.number(), 1), 65535)
	}
}

func checkPeer(peer value) {
	peer.missingIf(peer.isEmpty(), "must have a selector or an ipBlock")
	checkSelector(peer.at("podSelector"))
	checkSelector(peer.at("namespaceSelector"))

	block := peer.at("ipBlock")
	if !block.isSet() {
		return
	}

	peer.forbiddenIf(peer.length() > 1, "may not have both a selector and an ipBlock")
	block.at("cidr").require(cidr)
	network, err := netip.ParsePrefix(block.at("cidr").text())
	if err != nil {
		return
	}

	for _, except := range block.at("except").items() {
		part, err := netip.ParsePrefix(except.text())
		except.invalidIf(err != nil || !network.Contains(part.Addr()) || part.Bits() <= network.Bits(),
			"must be a smaller network within cidr")
	}
}

func checkIPAddress(o value) {
	parent := o.at("spec.parentRef")
	parent.immutable()
	if !parent.isSet() {
		parent.require()
		return
	}

	parent.at("group").match(subdomain)
	parent.at("resource").require(pathSegment)
	parent.at("name").require(pathSegment)
	parent.at("namespace").match(pathSegment)
}

func checkServiceCIDR(o value) {
	networks := o.at("spec.cidrs")
	if networks.length() < networks.old().length() {
		networks.immutable()
		return
	}

	networks.require()
	checkDualStack(networks)
	for _, network := range networks.items() {
		network.match(canonicalCIDR)
	}

	checkKeptItems(networks.items(), networks.old().items())
}
