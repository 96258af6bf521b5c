package image

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path"
	"slices"
	"strings"

	"oras.land/oras-go/v2/registry/remote/auth"
	"oras.land/oras-go/v2/registry/remote/credentials"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/pasted"
)

// A Credential is a login for some images. Printed or logged, it shows no secret.
type Credential struct {
	// Registry selects the images that the login is for, as a key of a Kubernetes pull secret does:
	// "registry.example:5000", "*.example.com" (a star stays within one label), or "registry.example/team" for the
	// repositories below that path. A scheme and a final /v1/ or /v2/ are ignored.
	Registry string

	Username, Password string
	IdentityToken      string // an OAuth 2 refresh token, in place of the password
}

// String returns the user and the registry.
func (c Credential) String() string { return c.Username + " at " + c.Registry }

// GoString is String, for the verb %#v.
func (c Credential) GoString() string { return c.String() }

// MarshalText is String, for logs in JSON. So a Credential can be read from JSON, but not stored that way.
func (c Credential) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// ParsePullSecret reads the value of a Kubernetes pull secret: .dockerconfigjson, which is what "docker login" writes,
// or the older .dockercfg. Credential helpers are ignored. The error is a *clusterparts.FieldError that quotes no
// secret.
func ParsePullSecret(data []byte) ([]Credential, error) {
	const object, maxBytes = "pull secret", 1 << 20
	if len(data) > maxBytes {
		return nil, fieldError(object, "", "is larger than 1 MiB")
	}

	data, err := manifest.DecodeText(data)
	if err != nil {
		return nil, fieldError(object, "", err.Error())
	}
	if line, cause := pasted.FindInJSON(data); cause != "" {
		return nil, fieldError(object, "", fmt.Sprintf("line %d: %s", line, cause))
	}

	var entries map[string]json.RawMessage
	err = json.Unmarshal(data, &entries)
	if auths, isNested := entries["auths"]; isNested {
		entries = nil
		err = json.Unmarshal(auths, &entries)
	}

	if err != nil {
		return nil, fieldError(object, "",
			`must be JSON like {"auths": {"registry.example": {"username": "…", "password": "…"}}}`)
	}

	var list []Credential
	for _, registry := range slices.Sorted(maps.Keys(entries)) {
		var entry struct{ Username, Password, Auth, IdentityToken string }
		if json.Unmarshal(entries[registry], &entry) != nil {
			return nil, fieldError(object, fmt.Sprintf("auths[%q]", printable(registry)),
				"must be an object with a username and a password, or auth")
		}

		if entry.Auth != "" {
			pair, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(entry.Auth, "=\r\n "))
			var isPair bool
			entry.Username, entry.Password, isPair = strings.Cut(string(pair), ":")
			if err != nil || !isPair {
				return nil, fieldError(object, fmt.Sprintf("auths[%q].auth", printable(registry)),
					"must be username:password in base64")
			}
		}

		if entry.Password != "" || entry.IdentityToken != "" {
			list = append(list, Credential{registry, entry.Username, entry.Password, entry.IdentityToken})
		}
	}

	return list, nil
}

// scope splits Registry into a pattern for hosts and a path, which is empty or ends with a slash.
func (c Credential) scope() (hostPattern, below string) {
	text := strings.TrimPrefix(strings.TrimPrefix(c.Registry, "https://"), "http://")
	hostPattern, below, _ = strings.Cut(strings.TrimSuffix(text, "/")+"/", "/")
	return canonicalHost(hostPattern), strings.TrimPrefix(strings.TrimPrefix(below, "v1/"), "v2/")
}

func canonicalHost(host string) string {
	host = strings.ToLower(host)
	if host == "index.docker.io" || host == dockerHubHost {
		return dockerHub
	}
	return host
}

func (c Credential) covers(host, repository string) bool {
	pattern, below := c.scope()
	host = canonicalHost(host)
	asPath := strings.NewReplacer(".", "/", ":", "/:") // so that a star stays within a label, and takes no port
	isMatch, _ := path.Match(asPath.Replace(pattern), asPath.Replace(host))
	return (isMatch || pattern == host) && strings.HasPrefix(repository+"/", below)
}

// credentialsFor returns those that cover a repository, the one with the longest path first.
func credentialsFor(all []Credential, host, repository string) []Credential {
	list := slices.DeleteFunc(slices.Clone(all), func(c Credential) bool { return !c.covers(host, repository) })
	slices.SortStableFunc(list, func(a, b Credential) int {
		_, belowA := a.scope()
		_, belowB := b.scope()
		return cmp.Compare(len(belowB), len(belowA))
	})
	return list
}

// fingerprint recognizes the credential without keeping it.
func (c Credential) fingerprint() string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %q %q", c.Username, c.Password, c.IdentityToken)))
}

func (c Credential) login(context.Context, string) (auth.Credential, error) {
	password := cmp.Or(c.Password, c.IdentityToken) // for a registry that has no token server
	if password == "" {
		return auth.EmptyCredential, nil
	}
	return auth.Credential{
		Username:     cmp.Or(c.Username, "<token>"),
		Password:     password,
		RefreshToken: c.IdentityToken,
	}, nil
}

// machineLogin returns this machine's login for a repository.
func (s *settings) machineLogin(at endpoint) auth.CredentialFunc {
	if own := credentialsFor(s.Credentials, at.host, at.repository); len(own) > 0 {
		return own[0].login
	}
	return s.dockerLogin
}

// dockerLogin looks a host up in Config.DockerConfig.
func (s *settings) dockerLogin(ctx context.Context, host string) (login auth.Credential, err error) {
	if s.DockerConfig == "" {
		return login, nil
	}

	file, err := credentials.NewStore(s.DockerConfig, credentials.StoreOptions{})
	if err == nil {
		login, err = credentials.Credential(file)(ctx, host)
	}

	switch {
	case err == nil || ctx.Err() != nil:
		return login, err
	case file != nil && !errors.As(err, new(*exec.Error)): // the library's text may quote the password
		return login, fmt.Errorf("%w: the entry for %s in %s is malformed, or its credential helper has failed",
			ErrDenied, host, s.DockerConfig)
	}

	return login, fmt.Errorf("%w: %w", ErrDenied, err)
}
