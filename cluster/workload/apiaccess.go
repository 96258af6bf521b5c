package workload

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
)

// APIAccess describes the tokens and certificates that a pod gets from Kubernetes' API. APIAccess has an effect only on
// a node with the addon of package cluster/apiserver/podtoken.
type APIAccess struct {
	// MountToken says whether the containers get /var/run/secrets/kubernetes.io/serviceaccount. Default: they do,
	// unless the pod's service account turns that off.
	MountToken *bool     `json:"mountToken,omitempty"`
	Files      []APIFile `json:"files,omitempty"`
	// Certificates are at most 32. Default: none.
	Certificates []PodCertificate `json:"certificates,omitempty"`
}

// APIFile is a file with a token of the pod's ServiceAccount. With Bundle or Signer, the file has the certificates of
// ClusterTrustBundles instead.
type APIFile struct {
	Volume string `json:"volume"`         // one of Pod.Volumes that is empty or has Files; required
	Path   string `json:"path"`           // within it; required
	Mode   *int   `json:"mode,omitempty"` // permissions, 0 to 0o777; default 0o644

	Audience string        `json:"audience,omitempty"` // default: the API
	Lifetime time.Duration `json:"lifetime,omitempty"` // of each token, from 10 min; default 1 h

	// Bundle names one ClusterTrustBundle. Signer takes all bundles of that signer that Selector matches. Unless
	// Optional is set, the pod waits until there is a bundle.
	Bundle   string                 `json:"bundle,omitempty"`
	Signer   string                 `json:"signer,omitempty"`
	Selector *clusterparts.Selector `json:"selector,omitempty"`
	Optional bool                   `json:"optional,omitempty"`
}

func (v *validator) checkAPIFiles(prefix string, p *Pod) {
	for i, f := range p.API.Files {
		at := fmt.Sprintf("%sapi.files[%d].", prefix, i)
		v.checkSuppliedVolume(at+"volume", p, f.Volume)
		v.checkAPIFile(at, f)
	}
}

func (v *validator) checkAPIFile(at string, f APIFile) {
	v.checkSuppliedPath(at+"path", f.Path)

	if f.Mode != nil {
		checkRange(v, at+"mode", *f.Mode, 0, 0o777)
	}
	if f.Lifetime != 0 && f.Lifetime < 10*time.Minute {
		v.Addf(at+"lifetime", "is %v; must be at least 10m", f.Lifetime)
	}

	sources := countTrue(f.Audience != "" || f.Lifetime != 0, f.Bundle != "", f.Signer != "")
	if sources > 1 || f.Selector != nil && f.Signer == "" {
		v.Add(strings.TrimSuffix(at, "."),
			"must be for only one of a token, a bundle by its name, and a signer with its selector")
	}
}

// needsTokens reports whether a field that the reader has marked as unread takes effect with Runtime.Tokens.
func needsTokens(path string) bool {
	ends := []string{
		"spec.serviceAccountName", "spec.automountServiceAccountToken", "].serviceAccountToken", "].clusterTrustBundle",
		"].podCertificate",
	}
	return slices.ContainsFunc(ends, func(end string) bool { return strings.HasSuffix(path, end) })
}

func (r podReader) readAutomount(spec jsonObject) {
	if mount, given := spec.fields["automountServiceAccountToken"].(bool); given {
		r.pod.API.MountToken = &mount
	}
}

// readAPIFile reads a source of a projected volume.
func (r volumeReader) readAPIFile(projection jsonObject, mode *int) {
	kinds := []string{"serviceAccountToken", "clusterTrustBundle"}
	f := APIFile{Volume: r.into.Name, Mode: mode}
	read := func(o jsonObject) {
		if kind, source := o.takeUnion(kinds...); kind != "" {
			o.markUnread(kind)
			f.takeSource(kind, source)
			o.r.checkAPIFile(source.path+".", f)
		}
	}

	if projection.readLearntFields(read, kinds...) && f.Path != "" {
		r.pod.API.Files = append(r.pod.API.Files, f)
	}
}

func (f *APIFile) takeSource(kind string, source jsonObject) {
	f.Path = source.takeString("path")
	if kind == "serviceAccountToken" {
		f.Audience = source.takeString("audience")
		f.Lifetime = time.Duration(source.takeInt("expirationSeconds", 0, 600, 1<<31-1)) * time.Second
	} else {
		f.Signer = source.takeString("signerName")
		if f.Signer == "" {
			source.requireFields("name")
		}
		f.Bundle = source.takeString("name")
		f.Selector = source.takeSelector("labelSelector")
		f.Optional = source.takeBool("optional")
	}
}

// addSources is the inverse of readAPIFile.
func (a APIAccess) addSources(projected sparse, volume string) sparse {
	for _, f := range a.Files {
		kind := "serviceAccountToken"
		source := sparse{"audience": f.Audience, "expirationSeconds": roundUpToSeconds(f.Lifetime)}
		if f.Volume != volume {
			continue
		}

		if f.Bundle != "" || f.Signer != "" {
			kind = "clusterTrustBundle"
			source = sparse{
				"name":          f.Bundle,
				"signerName":    f.Signer,
				"labelSelector": f.Selector,
				"optional":      f.Optional,
			}
		}

		source["path"] = f.Path
		if f.Mode != nil {
			projected["defaultMode"] = f.Mode
		}

		projected.addTo("sources", sparse{kind: source})
	}

	a.addCertificates(projected, volume)
	return projected
}
