package builtin

import (
	"net/netip"

	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation"
)

// nameRules has the kinds whose names are no DNS subdomains.
var nameRules = map[string]apivalidation.ValidateNameFunc{
	"Namespace":                 apivalidation.NameIsDNSLabel,
	"Service":                   apivalidation.NameIsDNSLabel,
	"StatefulSet":               apivalidation.NameIsDNSLabel,
	"Job":                       subdomainUpTo(63), // it becomes a label
	"CronJob":                   subdomainUpTo(52), // those of its Jobs have a time after it
	"Role":                      anyName,
	"RoleBinding":               anyName,
	"ClusterRole":               anyName,
	"ClusterRoleBinding":        anyName,
	"Event":                     anyName,
	"APIService":                anyName,
	"CertificateSigningRequest": anyName,
	"ClusterTrustBundle":        anyName,
	"PodDisruptionBudget":       anyName,
	"IPAddress":                 canonicalAddress,
}

func anyName(string, bool) []string { return nil }

func subdomainUpTo(length int) apivalidation.ValidateNameFunc {
	return func(name string, isPrefix bool) []string {
		faults := apivalidation.NameIsDNSSubdomain(name, isPrefix)
		if !isPrefix && len(name) > length {
			faults = append(faults, validation.MaxLenError(length))
		}
		return faults
	}
}

func canonicalAddress(name string, _ bool) []string {
	if addr, err := netip.ParseAddr(name); err != nil || addr.String() != name {
		return []string{"must be an IP address in its canonical form"}
	}
	return nil
}
