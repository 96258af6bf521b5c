package workload

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/netip"
	"path"
	"strings"
	"unicode"

	"github.com/clusterparts/clusterparts/cluster/internal/base/nfsoptions"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// NFS is a directory that an NFS server exports. A node mounts the directory if the node has the addon of package
// cluster/nfs. The files keep their owners and modes, whatever Security.FSGroup says.
type NFS struct {
	// Server is an address, the name of a machine, or the name of a service, such as "files.storage.svc". Required.
	Server   string `json:"server"`
	Path     string `json:"path"` // on the server, and absolute; required
	ReadOnly bool   `json:"readOnly,omitempty"`
}

// The kinds of volumes that releases without their fields know as values of Other.
const (
	kindImage     = "image"
	kindNFS       = "nfs"
	kindEphemeral = "ephemeral"
)

// IsEmptyDir reports whether the volume has no source. Such a volume starts empty, on disk or in memory, and is deleted
// when its pod leaves the node.
func (v Volume) IsEmptyDir() bool {
	return v.Claim == "" && v.HostPath == "" && len(v.Files) == 0 && v.Other == "" && v.laterKind() == ""
}

// laterKind returns "" unless the volume is of one of those kinds.
func (v Volume) laterKind() string {
	switch {
	case v.Image != "":
		return kindImage
	case v.NFS != nil:
		return kindNFS
	case v.Ephemeral != nil:
		return kindEphemeral
	}
	return ""
}

// MarshalJSON adds the kind's name as Other to a volume with Image, NFS or Ephemeral.
func (v Volume) MarshalJSON() ([]byte, error) {
	type fields Volume
	// stored: v0.3.0. A node without those fields would otherwise give the pod an empty directory.
	v.Other = cmp.Or(v.Other, v.laterKind())
	return json.Marshal(fields(v))
}

// checkLaterKind checks the fields of a volume with Image, NFS or Ephemeral.
func (v *validator) checkLaterKind(prefix string, volume Volume) {
	v.Check(prefix+"image", checkImageName(volume.Image))
	checkOneOf(v, prefix+"pullPolicy", volume.PullPolicy, PullAlways, PullIfNotPresent, PullNever)
	if volume.PullPolicy != "" && volume.Image == "" {
		v.Add(prefix+"pullPolicy", "needs an image")
	}

	if volume.NFS != nil {
		v.checkNFS(prefix+"nfs.", *volume.NFS)
	}

	if c := volume.Ephemeral; c != nil {
		if c.Name != "" || c.Shared {
			v.Add(prefix+"ephemeral", "is a template; may have no name, and may not be shared")
		}

		template := *c
		template.Name = "template"
		v.checkClaimTemplate(prefix+"ephemeral.", template, nil)
	}
}

// checkImageName leaves the rest to the runner, as for the image of a container.
func checkImageName(name string) string {
	if strings.TrimSpace(name) != name {
		return "must not begin or end with white space"
	}
	return ""
}

const maxExportPath = 1024

func isNFSServer(server string) bool {
	addr, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(server, "["), "]"))
	isAddress := err == nil && addr.Zone() == ""
	isName := manifest.DNSSubdomain(strings.ToLower(strings.TrimSuffix(server, "."))) == ""
	return isAddress || isName
}

func (v *validator) checkNFS(prefix string, export NFS) {
	if !isNFSServer(export.Server) {
		v.Addf(prefix+"server", "is %.80q; must be an address or a host name", export.Server)
	}

	if !path.IsAbs(export.Path) || len(export.Path) > maxExportPath ||
		strings.ContainsFunc(export.Path, unicode.IsControl) {
		v.Addf(prefix+"path", "is %.80q; must be absolute, without control characters, and have at most %d bytes",
			export.Path, maxExportPath)
	}
}

// checkPersistentNFS checks the source of a volume with NFS.
func (v *validator) checkPersistentNFS(pv PersistentVolume) {
	v.checkNFS("nfs.", *pv.NFS)
	if _, err := nfsoptions.Parse(pv.MountOptions); errors.Is(err, nfsoptions.ErrVersion) {
		v.AddAs(manifest.Unsupported, "mountOptions", "%v", err)
	} else if err != nil {
		v.Add("mountOptions", err.Error())
	}

	if pv.Path != "" || pv.Driver != "" || pv.Other != "" && pv.Other != kindNFS {
		v.Add("", "must have one of path, driver, nfs and other")
	}
	if len(pv.Attributes)+len(pv.Secrets) > 0 || pv.FSType != "" || pv.ReadOnly {
		v.Add("", "may have attributes, fsType, readOnly and secrets only with a CSI driver; nfs has its own readOnly")
	}
}

// hasOtherExport reports whether a change gives a volume other files. A row of a release without NFS may gain it.
func hasOtherExport(old, v *PersistentVolume) bool {
	return old.NFS != nil && (v.NFS == nil || v.NFS.Server != old.NFS.Server || v.NFS.Path != old.NFS.Path)
}
