package podcheck

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

// checkNames checks what the pod is called, and how the pod resolves names.
func checkNames(at place, spec *corev1.PodSpec) {
	at.in("hostname").optional(spec.Hostname, dnsLabel)
	at.in("subdomain").optional(spec.Subdomain, dnsLabel)
	if name := spec.HostnameOverride; name != nil {
		at := at.in("hostnameOverride")
		at.maxLength(*name, 64)
		at.matches(*name, subdomain)
		at.forbidIf(spec.HostNetwork || valueOf(spec.SetHostnameAsFQDN), "excludes hostNetwork and setHostnameAsFQDN")
	}

	each(at.in("hostAliases"), spec.HostAliases, func(at place, alias *corev1.HostAlias) {
		checkAddress(at.in("ip"), alias.IP)
		eachMatches(at.in("hostnames"), alias.Hostnames, subdomain)
	})

	requireOneOf(at.in("dnsPolicy"), spec.DNSPolicy, "ClusterFirstWithHostNet", "ClusterFirst", "Default", "None")
	ifSet(at.in("dnsConfig"), spec.DNSConfig, checkResolver)
	if spec.DNSPolicy == corev1.DNSNone {
		const why = "when dnsPolicy is None"
		at.in("dnsConfig").requireIf(spec.DNSConfig == nil, why)
		at.in("dnsConfig.nameservers").requireIf(spec.DNSConfig != nil && len(spec.DNSConfig.Nameservers) == 0, why)
	}
}

func checkResolver(at place, config *corev1.PodDNSConfig) {
	at.in("nameservers").invalidIf(len(config.Nameservers) > 3, "must not have more than 3 addresses")
	for i, server := range config.Nameservers {
		checkAddress(at.in("nameservers").item(i), server)
	}

	searches := at.in("searches")
	searches.invalidIf(len(config.Searches) > 32, "must not have more than 32 domains")
	searches.invalidIf(len(strings.Join(config.Searches, " ")) > 2048, "must not have more than 2048 characters")
	for i, domain := range config.Searches {
		if domain != "." {
			searches.item(i).matches(strings.TrimSuffix(domain, "."), validation.IsDNS1123SubdomainWithUnderscore)
		}
	}

	for i, option := range config.Options {
		at.in("options").item(i).requireIf(option.Name == "", "must have a name")
	}
}
