package nodeapi

import (
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/internal/certs"
)

const (
	// renewAfter is how long a new CA or a new address of the node may take to reach the certificate.
	renewAfter = time.Minute
	// retryAfter follows a failure.
	retryAfter = time.Second
)

// certificate is that of the node's port. It is renewed in handshakes, so a port that nobody uses costs the servers
// nothing. Its key is only in memory. It is safe for concurrent use.
type certificate struct {
	ask       nodelink.AnswerFunc
	key       *ecdsa.PrivateKey
	publicKey []byte

	turn    chan struct{} // a mutex that a handshake can stop waiting for; held while a server is asked
	config  *tls.Config   // nil until a server has signed
	failure error
	due     time.Time
}

func newCertificate(ask nodelink.AnswerFunc) (*certificate, error) {
	key, err := certs.NewKey()
	if err != nil {
		return nil, err
	}

	publicKey, err := x509.MarshalPKIXPublicKey(key.Public())
	return &certificate{ask: ask, key: key, publicKey: publicKey, turn: make(chan struct{}, 1)}, err
}

// configureHandshake goes on with the last certificate while no server answers.
func (c *certificate) configureHandshake(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-hello.Context().Done():
		return nil, context.Cause(hello.Context())
	}

	if !time.Now().Before(c.due) {
		c.renew(hello.Context())
	}
	if c.config == nil {
		return nil, fmt.Errorf("getting the certificate of the node's port: %w", c.failure)
	}

	return c.config, nil
}

func (c *certificate) renew(ctx context.Context) {
	config, err := c.readAnswer(c.ask(ctx, nodelink.Question{PublicKey: c.publicKey}))
	if err != nil {
		c.failure, c.due = err, time.Now().Add(retryAfter)
		return
	}

	c.config, c.due = config, time.Now().Add(renewAfter)
}

func (c *certificate) readAnswer(a nodelink.Answer) (*tls.Config, error) {
	if a.Code != http.StatusOK {
		return nil, errors.New(string(a.Body))
	}

	own, rest := pem.Decode(a.Body)
	authority := x509.NewCertPool()
	if own == nil || !authority.AppendCertsFromPEM(rest) {
		return nil, errors.New("the server's answer lacks a certificate")
	}

	return &tls.Config{
		MinVersion:   tls.VersionTLS12,
		Certificates: []tls.Certificate{{Certificate: [][]byte{own.Bytes}, PrivateKey: c.key}},
		ClientAuth:   tls.RequestClientCert, // a server verifies it
		ClientCAs:    authority,
	}, nil
}
