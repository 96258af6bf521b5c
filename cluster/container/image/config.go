package image

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/containerd/platforms"
	"github.com/distribution/reference"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// Config configures a [Store]. Only Dir is required.
type Config struct {
	// Dir belongs to the store: it must be missing, empty or made by a store, and Open makes it accessible to its owner
	// only. Dir must not lie on an overlayfs or on NFS.
	Dir string

	// DockerConfig is the path of a file like ~/.docker/config.json, with the credentials of this machine: every caller
	// may use the images that these credentials pull. The file is read whenever a registry asks for credentials, and
	// may name credential helpers, which are looked up in PATH. A missing file has no credentials. Default: none.
	DockerConfig string

	// Credentials are further credentials of this machine, for registries and mirrors. For a repository that one of
	// the Credentials covers, DockerConfig is not read. If several cover a repository, the credential with the longest
	// path is used. Default: none.
	Credentials []Credential

	// Mirrors are asked in their order before a registry itself. A key is a registry as in an image's name
	// ("docker.io", "registry.example:5000"), or "*" for the registries without an entry. A value is a URL,
	// "https://mirror.example" or with "http"; its path, if any, goes before the name of the repository. Mirrors also
	// resolve tags, so they are trusted like the registry.
	Mirrors map[string][]string

	// PlainHTTP lists the registries that are asked without TLS. A registry on loopback needs no entry.
	PlainHTTP []string

	// TLS has the CAs and client certificates for some hosts. A key is a registry as in an image's name, or the host of
	// a mirror or token server, with its port unless the port is 443. The settings apply to that host alone, also after
	// a redirect. Default: the system's CAs, and no client certificate.
	TLS map[string]*tls.Config

	// Transport makes the requests: set Transport for another network or proxy. Together with TLS, Transport must be an
	// *http.Transport. Default: a transport like http.DefaultTransport, which obeys HTTPS_PROXY.
	Transport http.RoundTripper

	// Platform selects among the images of a name, like "linux/arm64" or "linux/arm/v7". Default: this machine's.
	Platform string

	// MaxImageBytes limits the bytes of one image on disk, packed and unpacked together, and the size of an archive.
	// Default: 64 GiB; at most 1 PiB.
	MaxImageBytes int64

	// MaxExpansion limits the unpacked size of an image to 64 MiB plus this many times its packed size. A file with
	// holes counts, and is stored, at its full length. Default: 200; at most 1,000,000; -1 leaves only MaxImageBytes.
	MaxExpansion int

	// CollectFrom and CollectTo control garbage collection. Once CollectFrom percent of Dir's file system are used, the
	// images that have been unused for longest are removed, until CollectTo percent are. Defaults: 85, and 5 less than
	// CollectFrom; 1 to 100. With 100, images go only when a new image needs the room.
	CollectFrom, CollectTo int

	// Logger receives messages about removed images, failed mirrors and damaged files. Nil discards.
	Logger *slog.Logger
}

// settings is a checked Config with its defaults.
type settings struct {
	Config
	platform oci.Platform
	mirrors  map[string][]*url.URL
	owners   idMaps // set by Open
}

func (c Config) check() (settings, error) {
	var errs []error
	refuse := func(path, reason string) { errs = append(errs, fieldError("image.Config", path, reason)) }
	c.MaxImageBytes, c.MaxExpansion = cmp.Or(c.MaxImageBytes, 64<<30), cmp.Or(c.MaxExpansion, 200)
	c.CollectFrom = cmp.Or(c.CollectFrom, 85)
	c.CollectTo = cmp.Or(c.CollectTo, max(c.CollectFrom-5, 1))
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.PlainHTTP = slices.Clone(c.PlainHTTP)
	c.Credentials = slices.Clone(c.Credentials)
	s := settings{Config: c, platform: platforms.DefaultSpec(), mirrors: map[string][]*url.URL{}}

	var err error
	s.Dir, err = filepath.Abs(c.Dir)
	if c.Dir == "" || err != nil {
		refuse("Dir", "is required")
	}
	if c.MaxImageBytes < 0 || c.MaxImageBytes > 1<<50 {
		refuse("MaxImageBytes", "must be 0 to 2^50")
	}

	if c.MaxExpansion < -1 || c.MaxExpansion > 1e6 {
		refuse("MaxExpansion", "must be -1 to 1000000")
	}

	if c.CollectFrom < 1 || c.CollectFrom > 100 {
		refuse("CollectFrom", "must be 1 to 100 percent")
	} else if c.CollectTo < 1 || c.CollectTo > c.CollectFrom {
		refuse("CollectTo", "must be 1 to CollectFrom percent")
	}

	if c.Platform != "" {
		s.platform, err = platforms.Parse(c.Platform)
		if err != nil || s.platform.OS != "linux" {
			refuse("Platform", "must be like linux/"+runtime.GOARCH)
		}
	}

	s.Platform = platforms.Format(platforms.Normalize(s.platform))
	for i, host := range c.PlainHTTP {
		if !isRegistry(host) {
			refuse(fmt.Sprintf("PlainHTTP[%d]", i), notRegistry)
		}
	}

	for _, host := range slices.Sorted(maps.Keys(c.Mirrors)) {
		if host != "*" && !isRegistry(host) {
			refuse(fmt.Sprintf("Mirrors[%q]", host), notRegistry)
		}

		s.mirrors[host] = nil // an empty entry is an exception from "*"
		for i, text := range c.Mirrors[host] {
			u, err := url.Parse(text)
			if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.User != nil ||
				u.RawQuery != "" {
				refuse(fmt.Sprintf("Mirrors[%q][%d]", host, i),
					"must be a URL like https://mirror.example, without credentials or a query")
			}
			s.mirrors[host] = append(s.mirrors[host], u)
		}
	}

	c.checkAccess(refuse)
	return s, errors.Join(errs...)
}

const notRegistry = "must be a registry as in an image's name, like docker.io or registry.example:5000"

// checkAccess checks TLS and Credentials.
func (c Config) checkAccess(refuse func(path, reason string)) {
	for _, host := range slices.Sorted(maps.Keys(c.TLS)) {
		path := fmt.Sprintf("TLS[%q]", host)
		if !isRegistry(host) && !isRegistry(host+":443") { // a mirror's host needs no dot
			refuse(path, notRegistry)
		} else if c.TLS[host] == nil {
			refuse(path, "is nil")
		}
	}

	if _, canClone := c.Transport.(*http.Transport); len(c.TLS) > 0 && c.Transport != nil && !canClone {
		refuse("Transport", "must be an *http.Transport, since TLS is set")
	}

	for i, credential := range c.Credentials {
		if credential.Registry == "" {
			refuse(fmt.Sprintf("Credentials[%d].Registry", i), "is required")
		}
		if credential.Password == "" && credential.IdentityToken == "" {
			refuse(fmt.Sprintf("Credentials[%d].Password", i), "or IdentityToken is required")
		}
	}
}

func isRegistry(host string) bool {
	name, err := reference.ParseNormalizedNamed(host + "/a/b")
	return err == nil && reference.Domain(name) == host
}

// expansionLimit returns how many bytes so many packed ones may become.
func (s *settings) expansionLimit(packed int64) int64 {
	if s.MaxExpansion < 0 {
		return s.MaxImageBytes
	}
	return 64<<20 + min(packed, s.MaxImageBytes/int64(s.MaxExpansion)+1)*int64(s.MaxExpansion)
}
