package netpolicy

import (
	"slices"
	"strings"
)

// annotationPublicDNS carries ClusterPolicy.PublicDNS in JSON. A version that does not know the key stores the policy
// and forwards no further name; it would refuse a key with "dns" as a mistyped AnnotationRestrictDNS.
//
// stored: v0.4.0
const annotationPublicDNS = "clusterparts.github.io/public-names"

// privateDomains are the top-level domains of reverse names, and those that sites use for their own machines.
var privateDomains = []string{
	"arpa", "corp", "home", "internal", "intranet", "lan", "local", "localdomain", "private", "svc",
}

func (p *ClusterPolicy) hasPublicDNS() bool {
	return p.PublicDNS || p.Annotations[annotationPublicDNS] == "true"
}

// isPublicName takes a name in lower case, without the trailing dot. A wildcard is no such name: callers ask with one
// whether a rule has named a whole domain.
func isPublicName(name string) bool {
	below, top, hasDot := strings.CutLast(name, ".")
	return hasDot && below != "" && !slices.Contains(privateDomains, top) && !strings.Contains(name, "*")
}
