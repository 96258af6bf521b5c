package kindcheck

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
)

var (
	dnsLabel      format = validation.IsDNS1123Label
	subdomain     format = validation.IsDNS1123Subdomain
	qualifiedName format = content.IsLabelKey
	labelValue    format = content.IsLabelValue
	pathSegment   format = content.IsPathSegmentName

	protocols = []string{"SCTP", "TCP", "UDP"}
)

func unless(isGood bool, why string) []string {
	if isGood {
		return nil
	}
	return []string{why}
}

func upTo(length int) format {
	return func(text string) []string { return unless(len(text) <= length, validation.MaxLenError(length)) }
}

func inAnyCase(lower format) format {
	return func(text string) []string { return lower(strings.ToLower(text)) }
}

func ipAddress(text string) []string {
	addr, err := netip.ParseAddr(text)
	return unless(err == nil && addr.Zone() == "", "must be a valid IP address")
}

func noAddress(text string) []string {
	return unless(ipAddress(text) != nil, "must be a DNS name, not an IP address")
}

// routableAddress is for an address that other nodes send traffic to. It passes a text that is no address.
func routableAddress(text string) []string {
	addr, _ := netip.ParseAddr(text)
	isLocal := addr.IsUnspecified() || addr.IsLoopback() || addr.IsLinkLocalUnicast() || addr.IsLinkLocalMulticast()
	return unless(!isLocal, "may not be unspecified, loopback or link-local")
}

const cidrRule = "must be a network such as 10.96.0.0/16"

func cidr(text string) []string {
	_, err := netip.ParsePrefix(text)
	return unless(err == nil, cidrRule)
}

func canonicalCIDR(text string) []string {
	prefix, err := netip.ParsePrefix(text)
	return unless(err == nil && prefix.Masked().String() == text, cidrRule)
}

// familyOf is for a valid address or network.
func familyOf(v value) string {
	if strings.Contains(v.text(), ":") {
		return "IPv6"
	}
	return "IPv4"
}

func checkDualStack(list value) {
	all := list.items()
	list.invalidIf(len(all) > 2 || len(all) == 2 && familyOf(all[0]) == familyOf(all[1]),
		"may have at most one item of each IP family")
}

func absolutePath(text string) []string {
	return unless(strings.HasPrefix(text, "/"), "must be an absolute path")
}

func noParentSteps(text string) []string {
	return unless(!slices.Contains(strings.Split(text, "/"), ".."), "must not contain '..'")
}

// checkPort is for a number or a name.
func checkPort(port value) {
	if _, isName := port.raw.(string); isName {
		port.match(validation.IsValidPortName)
	} else {
		port.between(1, 65535)
	}
}

func checkLabels(labels value) {
	for key, label := range labels.entries() {
		labels.with(key).match(qualifiedName)
		label.reportedAt(labels).match(labelValue)
	}
}

func checkSelector(selector value) {
	if selector.isSet() {
		var strictly metavalidation.LabelSelectorValidationOptions
		selector.add(metavalidation.ValidateLabelSelector(typed[metav1.LabelSelector](selector), strictly,
			selector.path)...)
	}
}

func checkDriverName(name value) {
	name.require()
	name.match(inAnyCase(subdomain))
	name.maxBytes(63)
}

func checkNodeSelector(selector value) {
	if selector.isSet() {
		selector.add(podcheck.NodeSelector(typed[corev1.NodeSelector](selector), selector.path)...)
	}
}
