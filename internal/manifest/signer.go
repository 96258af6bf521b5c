package manifest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// SignerName returns why s cannot name a signer of certificates, or "".
func SignerName(s string) string {
	domain, name, _ := strings.Cut(s, "/")
	isValid := DNSSubdomain(domain) == "" && strings.Contains(domain, ".") && len(s) <= 571
	for part := range strings.SplitSeq(name, ".") {
		isValid = isValid && DNSSubdomain(part) == ""
	}

	if !isValid {
		return fmt.Sprintf(`is %.80q; must be a domain, a slash and a name, such as "example.com/signer"`, s)
	}

	return ""
}

// MaxCertificateLifetime returns the longest life of a pod's certificate that a signer may be asked for.
func MaxCertificateLifetime(signer string) time.Duration {
	if domain, _, _ := strings.Cut(signer, "/"); strings.HasSuffix("."+domain, ".kubernetes.io") {
		return 24 * time.Hour
	}
	return 91 * 24 * time.Hour
}

// SignerAnnotations returns why a pod cannot pass these annotations to a signer, or "".
func SignerAnnotations(all map[string]string) string {
	size := 0
	for _, key := range slices.Sorted(maps.Keys(all)) {
		if !strings.Contains(key, "/") || LabelKey(strings.ToLower(key)) != "" {
			return fmt.Sprintf(`has the key %.80q; each must have a domain, such as "example.com/name"`, key)
		}
		size += len(key) + len(all[key])
	}

	if size > 256<<10 {
		return "must have at most 256 KiB"
	}

	return ""
}
