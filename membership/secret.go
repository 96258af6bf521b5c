package membership

import (
	"crypto/tls"
	"fmt"
	"log/slog"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// LoadSecret builds a [Config.TLS] from a file with a secret that all members share, such as the output of "openssl
// rand -base64 32". With the result, all gossip is encrypted and authenticated, and Config.Keys must be empty. name is
// the member's Config.Name. A file that changes is reloaded. A weak secret is refused with a *clusterparts.FieldError.
// log may be nil.
//
// LoadSecret is the same as raftstore.LoadSecret, which has the details. One result can serve both packages.
func LoadSecret(name, file string, log *slog.Logger) (*tls.Config, error) {
	c, err := certs.LoadSecret(name, file, log)
	if err != nil {
		return nil, fmt.Errorf("membership: loading the shared secret: %w", err)
	}
	return c, nil
}

// SecretTLS is [LoadSecret] for a string, such as the value of an environment variable. secret is what the file would
// contain.
func SecretTLS(name, secret string) (*tls.Config, error) {
	c, err := certs.FromSecret(name, secret)
	if err != nil {
		return nil, fmt.Errorf("membership: using the shared secret: %w", err)
	}
	return c, nil
}

// errKeysFromSecret refuses a step of a key rotation: a key that was added would outlast the withdrawal of a secret.
var errKeysFromSecret = fmt.Errorf("%w: the keys follow from the shared secret, so replace the secret", ErrKey)

// followSecrets keeps the gossip keys and the proof of our identity in step with a file of secrets, until Close.
func (m *Members) followSecrets() {
	var inUse *certs.Secrets
	certs.FollowSecrets(m.cfg.TLS, m.ctx.Done(), func(secrets *certs.Secrets) {
		if secrets == inUse {
			return
		}
		inUse = secrets

		if err := m.cfg.keys.Replace(secrets.GossipKeys()); err != nil {
			m.logs.logAttrs(slog.LevelError, "could not use the keys of the shared secrets", slog.Any("error", err))
		}
		m.inbox().auth.FollowCertificate()
	})
}
