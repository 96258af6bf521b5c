package kindcheck

import (
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
)

// maxDeviceItems limits most lists of the group resource.k8s.io.
const maxDeviceItems = 32

func checkDeviceClass(o value) {
	checkDeviceSelectors(o.at("spec.selectors"))
	checkDeviceConfig(o.at("spec.config"))
}

// checkDeviceSelectors does not compile the expressions.
func checkDeviceSelectors(selectors value) {
	selectors.maxItems(maxDeviceItems)
	for _, expression := range selectors.column("cel.expression") {
		expression.require()
		expression.maxBytes(10 << 10)
	}
}

func checkDeviceConfig(list value) {
	list.maxItems(maxDeviceItems)
	for _, opaque := range list.column("opaque") {
		opaque.require()
		if opaque.isSet() {
			checkDriverName(opaque.at("driver"))
			opaque.at("parameters").missingIf(!opaque.at("parameters").isSet(), "")
		}
	}
}

func checkDeviceTaintRule(o value) {
	o.at("spec.taint.key").require(qualifiedName)
	o.at("spec.taint.value").match(labelValue)
	o.at("spec.taint.effect").require()
}

func checkResourceClaim(o value) {
	o.at("spec").immutable()
	checkDeviceClaim(o.at("spec.devices"))
}

func checkResourceClaimTemplate(o value) {
	o.at("spec").immutable()
	checkLabels(o.at("spec.metadata.labels"))
	checkDeviceClaim(o.at("spec.spec.devices"))
}

func checkDeviceClaim(claim value) {
	names := map[string]bool{}
	checkNamedItems(claim.at("requests"), maxDeviceItems)
	for _, request := range claim.at("requests").items() {
		const oneForm = "must have either exactly or firstAvailable"
		forms := request.present("exactly", "firstAvailable")
		request.missingIf(len(forms) == 0, oneForm)
		request.invalidIf(len(forms) > 1, oneForm)

		name := request.at("name").text()
		names[name] = true
		if exactly := request.at("exactly"); exactly.isSet() {
			checkDeviceRequest(exactly)
		}

		checkNamedItems(request.at("firstAvailable"), 8)
		for _, choice := range request.at("firstAvailable").items() {
			names[name+"/"+choice.at("name").text()] = true
			checkDeviceRequest(choice)
		}
	}

	checkDeviceConfig(claim.at("config"))
	constraints := claim.at("constraints")
	constraints.maxItems(maxDeviceItems)
	for _, constraint := range constraints.items() {
		attributes := constraint.present("matchAttribute", "distinctAttribute")
		constraint.at("matchAttribute").missingIf(len(attributes) == 0, "")
		for _, attribute := range attributes {
			checkAttributeName(attribute)
			attribute.invalidIf(!attribute.isEmpty() && !strings.Contains(attribute.text(), "/"), "must have a domain")
		}
	}

	for _, list := range append(constraints.column("requests"), claim.at("config").column("requests")...) {
		unique(list.items())
		for _, name := range list.items() {
			name.invalidIf(!names[name.text()], "must name a request of the claim")
		}
	}
}

func checkNamedItems(list value, most int) {
	list.maxItems(most)
	unique(list.column("name"))
	for _, name := range list.column("name") {
		name.match(dnsLabel)
	}
}

func checkDeviceRequest(request value) {
	request.at("deviceClassName").require(subdomain)
	checkDeviceSelectors(request.at("selectors"))

	mode := request.at("allocationMode")
	mode.oneOf("All", "ExactCount")

	count := request.at("count")
	count.atLeast(1)
	count.invalidIf(mode.is("All") && count.isSet(), "may not be set with the allocationMode All")
}

func checkAttributeName(name value) {
	if domain, rest, hasDomain := strings.Cut(name.text(), "/"); hasDomain {
		checkDriverName(name.with(domain))
		name = name.with(rest)
	}

	name.require(content.IsCIdentifier)
	name.maxBytes(32)
}

func checkResourceSlice(o value) {
	spec := o.at("spec")
	spec.immutableMembers("driver", "pool.name", "nodeName")
	checkDriverName(spec.at("driver"))

	pool := spec.at("pool")
	pool.at("name").require(poolName)
	pool.at("name").maxBytes(253)
	pool.at("generation").atLeast(0)
	pool.at("resourceSliceCount").atLeast(1)

	const onePlace = "must have one of nodeName, nodeSelector, allNodes and perDeviceNodeSelection"
	places := spec.present("nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection")
	spec.missingIf(len(places) == 0, onePlace)
	spec.invalidIf(len(places) > 1, onePlace)
	spec.at("nodeName").match(subdomain)
	checkNodeSelector(spec.at("nodeSelector"))

	checkNamedItems(spec.at("devices"), 128)
	for _, device := range spec.at("devices").items() {
		for name, attribute := range device.at("attributes").entries() {
			checkAttributeName(attribute.with(name))
			attribute.require()
			attribute.invalidIf(attribute.length() > 1, "must have only one value")
			attribute.at("string").maxBytes(64)
		}
		for name, capacity := range device.at("capacity").entries() {
			checkAttributeName(capacity.with(name))
		}
	}
}

func poolName(name string) (faults []string) {
	for part := range strings.SplitSeq(name, "/") {
		faults = append(faults, subdomain(part)...)
	}
	return faults
}
