package kindcheck

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// checkService takes a Service both before and after its addresses and node ports are allocated.
func checkService(o value) {
	spec := o.at("spec")
	spec.at("type").requireOneOf("ClusterIP", "ExternalName", "LoadBalancer", "NodePort")
	checkLabels(spec.at("selector"))

	if spec.at("type").is("ExternalName") {
		checkExternalName(spec)
	} else {
		checkClusterIPs(spec)
		checkFamilies(spec)
	}

	for _, address := range spec.at("externalIPs").items() {
		address.match(ipAddress)
	}

	checkServicePorts(spec)
	checkTrafficPolicies(spec)
	checkLoadBalancer(o)
	checkServiceStatus(o)

	annotations := o.at("metadata.annotations")
	mode := annotations.key(corev1.AnnotationTopologyMode)
	hints := annotations.key(corev1.DeprecatedAnnotationTopologyAwareHints)
	mode.invalidIf(mode.isSet() && hints.isSet() && !mode.is(hints.text()),
		"must agree with "+corev1.DeprecatedAnnotationTopologyAwareHints)
}

// clusterIPsOf returns spec.clusterIPs, which spec.clusterIP stands for if the list is left out.
func clusterIPsOf(spec value) value {
	list := spec.at("clusterIPs")
	if first := spec.at("clusterIP"); list.isEmpty() && first.isSet() {
		return list.with([]any{first.raw})
	}
	return list
}

func checkExternalName(spec value) {
	for _, member := range []value{clusterIPsOf(spec), spec.at("ipFamilies"), spec.at("ipFamilyPolicy")} {
		member.forbiddenIf(member.isSet(), "may not be set with the type ExternalName")
	}

	name := spec.at("externalName")
	name.with(strings.TrimSuffix(name.text(), ".")).require(subdomain)
}

func checkClusterIPs(spec value) {
	list := clusterIPsOf(spec)
	addresses := list.items()
	if len(addresses) == 0 {
		return
	}

	list.invalidIf(!addresses[0].is(spec.at("clusterIP").text()), "must begin with spec.clusterIP")
	checkKeptItems(addresses, clusterIPsOf(spec.old()).items())
	if addresses[0].is(corev1.ClusterIPNone) {
		list.invalidIf(len(addresses) > 1, "may have nothing after None")
		addresses[0].invalidIf(hasNodePorts(spec), "may not be None with the types NodePort and LoadBalancer")
		return
	}

	checkDualStack(list)
	families := spec.at("ipFamilies").items()
	for i, address := range addresses {
		address.match(ipAddress)
		address.invalidIf(i < len(families) && families[i].is("IPv4", "IPv6") && !families[i].is(familyOf(address)),
			"must be of the family at the same place in spec.ipFamilies")
	}
}

// checkKeptItems lets an update add or remove the item of the second IP family, and change none.
func checkKeptItems(items, stored []value) {
	for i := range min(len(items), len(stored)) {
		items[i].invalidIf(!items[i].is(stored[i].text()), "may not change once set")
	}
}

func checkFamilies(spec value) {
	families := spec.at("ipFamilies").items()
	unique(families)
	for _, family := range families {
		if !family.is("IPv4", "IPv6") {
			family.oneOf("IPv4", "IPv6")
			return
		}
	}

	if !spec.at("clusterIP").is(corev1.ClusterIPNone) {
		checkKeptItems(families, spec.at("ipFamilies").old().items())
	}

	policy := spec.at("ipFamilyPolicy")
	policy.oneOf("PreferDualStack", "RequireDualStack", "SingleStack")
	isDual := len(setOf(spec.at("ipFamilies"))) > 1 || len(setOf(spec.at("clusterIPs"))) > 1
	policy.invalidIf(isDual && policy.is("SingleStack"), "must be of dual stack with two families or addresses")
}

func hasNodePorts(spec value) bool { return spec.at("type").is("NodePort", "LoadBalancer") }

func checkServicePorts(spec value) {
	ports := spec.at("ports")
	if !clusterIPsOf(spec).contains(corev1.ClusterIPNone) && !spec.at("type").is("ExternalName") {
		ports.require()
	}

	checkNamedPorts(ports)
	unique(ports.column("name"))
	unique(ports.items(), "port", "protocol")

	var onNodes []value
	for _, port := range ports.items() {
		checkPort(port.at("targetPort"))
		if nodePort := port.at("nodePort"); nodePort.isSet() {
			checkPort(nodePort)
			nodePort.forbiddenIf(spec.at("type").is("ClusterIP"), "may not be set with the type ClusterIP")
			onNodes = append(onNodes, port.reportedAt(nodePort))
		}
	}

	unique(onNodes, "nodePort", "protocol")
}

// checkNamedPorts has what the ports of Services and of Endpoints share.
func checkNamedPorts(ports value) {
	for _, port := range ports.items() {
		name := port.at("name")
		name.missingIf(name.isEmpty() && ports.length() > 1, "")
		name.match(dnsLabel)

		checkPort(port.at("port"))
		port.at("protocol").requireOneOf(protocols...)
		port.at("appProtocol").match(qualifiedName)
	}
}

func checkTrafficPolicies(spec value) {
	spec.at("sessionAffinity").requireOneOf("ClientIP", "None")
	spec.at("sessionAffinityConfig.clientIP.timeoutSeconds").between(1, 24*3600)
	spec.at("internalTrafficPolicy").oneOf("Cluster", "Local")
	spec.at("trafficDistribution").oneOf("PreferClose", "PreferSameZone", "PreferSameNode")

	external := spec.at("externalTrafficPolicy")
	if hasNodePorts(spec) || spec.at("type").is("ClusterIP") && !spec.at("externalIPs").isEmpty() {
		external.oneOf("Cluster", "Local")
	} else if spec.at("type").is("ClusterIP", "ExternalName") {
		external.invalidIf(external.isSet(), "is only for a Service that is reached from outside the cluster")
	}

	port := spec.at("healthCheckNodePort")
	if spec.at("type").is("LoadBalancer") && external.is("Local") {
		checkPort(port)
		port.forbiddenIf(port.isSet() && port.old().isSet() && port.hasChanged(), immutableText)
	} else {
		port.invalidIf(port.isSet(), "is only for the type LoadBalancer with the externalTrafficPolicy Local")
	}
}

const onlyBalanced = "is only for the type LoadBalancer"

func checkLoadBalancer(o value) {
	spec := o.at("spec")
	class := spec.at("loadBalancerClass")
	ranges := spec.at("loadBalancerSourceRanges").reportedAt(spec.at("LoadBalancerSourceRanges"))
	annotated := o.at("metadata.annotations").key(corev1.AnnotationLoadBalancerSourceRangesKey)

	if !spec.at("type").is("LoadBalancer") {
		for _, member := range []value{class, ranges, annotated, spec.at("allocateLoadBalancerNodePorts")} {
			member.forbiddenIf(member.isSet(), onlyBalanced)
		}
		return
	}

	class.match(qualifiedName)
	if spec.at("type").old().is("LoadBalancer") {
		class.invalidIf(class.hasChanged(), "may not change once set")
	}

	networks := ranges.items()
	if len(networks) == 0 && strings.TrimSpace(annotated.text()) != "" {
		for network := range strings.SplitSeq(annotated.text(), ",") {
			networks = append(networks, annotated.with(network))
		}
	}

	for _, network := range networks {
		network.with(strings.TrimSpace(network.text())).match(cidr)
	}
}

func checkServiceStatus(o value) {
	points := o.at("status.loadBalancer.ingress")
	points.forbiddenIf(points.isSet() && points.hasChanged() && !o.at("spec.type").is("LoadBalancer"), onlyBalanced)
	checkIngressPoints(points)

	for _, point := range points.items() {
		mode := point.at("ipMode")
		mode.forbiddenIf(mode.isSet() && !point.at("ip").isSet(), "may not be set without ip")
		mode.oneOf("Proxy", "VIP")
	}
}

func checkIngressPoints(points value) {
	for _, point := range points.items() {
		point.at("ip").match(ipAddress)
		point.at("hostname").match(subdomain, noAddress)
	}
}
