package workload

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// PodCertificate gives a pod a private key and an X.509 certificate for it. The pod's node makes the key, and asks a
// signer for the certificate with a PodCertificateRequest of Kubernetes' API. The pod does not start before the signer
// has issued the certificate. The node replaces the key and the certificate at the time that the signer names.
type PodCertificate struct {
	Volume string `json:"volume"` // one of Pod.Volumes that is empty or has Files; required
	Signer string `json:"signer"` // such as "example.com/mesh"; required
	// KeyType is RSA3072, RSA4096, ECDSAP256, ECDSAP384, ECDSAP521 or ED25519. Required.
	KeyType string `json:"keyType"`
	// MaxLifetime is the longest life that the signer may give a certificate: 1 h to 91 days, and at most 24 h for a
	// signer of kubernetes.io. Default 24 h.
	MaxLifetime time.Duration `json:"maxLifetime,omitempty"`
	// Annotations are passed to the signer. Each key has a domain and a slash, and all have at most 256 KiB.
	Annotations map[string]string `json:"annotations,omitempty"`

	// The paths name files in PEM within the volume, and at least one is required. BundlePath has the key and then the
	// chain. Prefer it, since a program that reads two files may get a key and a chain that do not belong together.
	BundlePath string `json:"bundlePath,omitempty"`
	KeyPath    string `json:"keyPath,omitempty"`
	ChainPath  string `json:"chainPath,omitempty"`
	Mode       *int   `json:"mode,omitempty"` // permissions, 0 to 0o777; default 0o644
}

// maxCertificates bounds the keys that one pod makes its node generate, and the requests that it causes.
const maxCertificates = 32

// certificateFields are the names of a PodCertificate's fields in messages.
type certificateFields struct{ signer, lifetime, annotations, bundle, key, chain string }

var (
	ownCertificateFields = certificateFields{
		"signer", "maxLifetime", "annotations",
		"bundlePath", "keyPath", "chainPath",
	}

	projectedCertificateFields = certificateFields{
		"signerName", "maxExpirationSeconds", "userAnnotations",
		"credentialBundlePath", "keyPath", "certificateChainPath",
	}
)

func (v *validator) checkCertificates(prefix string, p *Pod) {
	if len(p.API.Certificates) > maxCertificates {
		v.Addf(prefix+"api.certificates", "has %d; must have at most %d", len(p.API.Certificates), maxCertificates)
		return
	}

	for i, c := range p.API.Certificates {
		at := fmt.Sprintf("%sapi.certificates[%d]", prefix, i)
		v.checkSuppliedVolume(at+".volume", p, c.Volume)
		v.checkCertificate(at, c, ownCertificateFields)
		v.checkPathsAreFree(at, c, p.API.Certificates[:i])
	}
}

func (v *validator) checkCertificate(at string, c PodCertificate, fields certificateFields) {
	v.Check(at+"."+fields.signer, manifest.SignerName(c.Signer))
	if !slices.Contains([]string{"RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"}, c.KeyType) {
		v.Addf(at+".keyType", "is %.40q; must be RSA3072, RSA4096, ECDSAP256, ECDSAP384, ECDSAP521 or ED25519", c.KeyType)
	}

	if c.MaxLifetime != 0 {
		checkRange(v, at+"."+fields.lifetime, c.MaxLifetime, time.Hour, manifest.MaxCertificateLifetime(c.Signer))
	}
	if c.Mode != nil {
		checkRange(v, at+".mode", *c.Mode, 0, 0o777)
	}

	v.Check(at+"."+fields.annotations, manifest.SignerAnnotations(c.Annotations))

	paths := map[string]string{fields.bundle: c.BundlePath, fields.key: c.KeyPath, fields.chain: c.ChainPath}
	maps.DeleteFunc(paths, func(_, name string) bool { return name == "" })
	if len(paths) == 0 {
		v.Addf(at, "must have at least one of %s, %s and %s", fields.bundle, fields.key, fields.chain)
	}

	for _, field := range slices.Sorted(maps.Keys(paths)) {
		v.checkSuppliedPath(at+"."+field, paths[field])
	}
}

func (v *validator) checkPathsAreFree(at string, c PodCertificate, earlier []PodCertificate) {
	var taken []string
	for _, other := range earlier {
		if other.Volume == c.Volume {
			taken = append(taken, path.Clean(other.BundlePath), path.Clean(other.KeyPath), path.Clean(other.ChainPath))
		}
	}

	for _, name := range []string{c.BundlePath, c.KeyPath, c.ChainPath} {
		if name != "" && slices.Contains(taken, path.Clean(name)) {
			v.Addf(at, "has the path %q, which another file of the volume has", name)
		}
		taken = append(taken, path.Clean(name))
	}
}

// readCertificate reads a source of a projected volume.
func (r volumeReader) readCertificate(projection jsonObject, mode *int) {
	c := PodCertificate{Volume: r.into.Name, Mode: mode}
	read := func(o jsonObject) {
		o.markUnread("podCertificate")
		source := o.takeObject("podCertificate")

		c.Signer = source.takeString("signerName")
		c.KeyType = source.takeString("keyType")
		c.MaxLifetime = time.Duration(source.takeInt("maxExpirationSeconds", 0, 1, 1<<31-1)) * time.Second
		c.Annotations = source.takeStringMap("userAnnotations")
		c.BundlePath = source.takeString("credentialBundlePath")
		c.KeyPath = source.takeString("keyPath")
		c.ChainPath = source.takeString("certificateChainPath")

		o.r.checkCertificate(source.path, c, projectedCertificateFields)
		o.r.checkPathsAreFree(source.path, c, r.pod.API.Certificates)
		if len(r.pod.API.Certificates) == maxCertificates {
			o.r.Addf(source.path, "is one too many; a pod may have %d certificates", maxCertificates)
		}
	}

	if projection.readLearntFields(read, "podCertificate") {
		r.pod.API.Certificates = append(r.pod.API.Certificates, c)
	}
}

// addCertificates is the inverse of readCertificate.
func (a APIAccess) addCertificates(projected sparse, volume string) {
	for _, c := range a.Certificates {
		if c.Volume != volume {
			continue
		}

		if c.Mode != nil {
			projected["defaultMode"] = c.Mode
		}

		projected.addTo("sources", sparse{"podCertificate": sparse{
			"signerName":           c.Signer,
			"keyType":              c.KeyType,
			"maxExpirationSeconds": roundUpToSeconds(c.MaxLifetime),
			"userAnnotations":      c.Annotations,
			"credentialBundlePath": c.BundlePath,
			"keyPath":              c.KeyPath,
			"certificateChainPath": c.ChainPath,
		}})
	}
}

// supplies reports whether a volume gets any file from the API.
func (a APIAccess) supplies(volume string) bool {
	return slices.ContainsFunc(a.Files, func(f APIFile) bool { return f.Volume == volume }) ||
		slices.ContainsFunc(a.Certificates, func(c PodCertificate) bool { return c.Volume == volume })
}

func (v *validator) checkSuppliedVolume(at string, p *Pod, name string) {
	if in, found := p.Volume(name); !found || in.Claim+in.HostPath+in.Other+in.laterKind() != "" {
		v.Addf(at, "is %q; must be one of the pod's that is empty or has files", name)
	}
}

func (v *validator) checkSuppliedPath(at, name string) {
	if clean := path.Clean(name); leavesDirectory(name) || clean == "." || strings.HasPrefix(clean, "..") {
		v.Addf(at, `is %q; must name a file within the volume, and not begin with ".."`, name)
	}
}
