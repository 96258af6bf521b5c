package kindcheck

import "k8s.io/apimachinery/pkg/util/validation"

func checkEndpoints(o value) {
	for _, subset := range o.at("subsets").items() {
		addresses := append(subset.at("addresses").items(), subset.at("notReadyAddresses").items()...)
		subset.missingIf(len(addresses) == 0, "must have addresses or notReadyAddresses")
		for _, address := range addresses {
			address.at("ip").match(ipAddress)
			address.at("hostname").match(dnsLabel)
			address.at("nodeName").match(subdomain)
		}

		checkNamedPorts(subset.at("ports"))
	}
}

func checkEndpointSlice(o value) {
	addressType := o.at("addressType")
	addressType.requireOneOf("FQDN", "IPv4", "IPv6")
	addressType.immutable()

	for _, endpoint := range o.at("endpoints").items() {
		checkSliceAddresses(endpoint.at("addresses"), addressType.text())
		endpoint.at("hostname").match(dnsLabel)
		endpoint.at("nodeName").match(subdomain)
		checkHints(endpoint.at("hints.forZones"), labelValue)
		checkHints(endpoint.at("hints.forNodes"), subdomain)
	}

	ports := o.at("ports")
	ports.maxItems(20_000)
	unique(ports.column("name"))
	for _, port := range ports.items() {
		if name := port.at("name"); !name.isEmpty() {
			name.match(dnsLabel)
		}
		port.at("protocol").oneOf(protocols...)
		port.at("appProtocol").match(qualifiedName)
	}
}

func checkSliceAddresses(addresses value, addressType string) {
	addresses.require()
	addresses.maxItems(100)

	for _, address := range addresses.items() {
		switch addressType {
		case "FQDN":
			address.add(validation.IsFullyQualifiedDomainName(address.path, address.text())...)
		case "IPv4", "IPv6":
			address.match(ipAddress)
			address.invalidIf(familyOf(address) != addressType, "must be an "+addressType+" address")
		}
	}
}

func checkHints(hints value, name format) {
	hints.maxItems(8)
	unique(hints.column("name"))
	for _, hint := range hints.items() {
		hint.at("name").match(name)
	}
}
