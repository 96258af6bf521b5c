package raftstore

import (
	"crypto/tls"
	"fmt"
	"log/slog"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// LoadTLS builds a [Config.TLS] from three PEM files: a certificate with its intermediates, its key, and the trusted
// CAs. Changed files are reloaded before the next connection, at most once a second. If the files are unreadable or do
// not match, the error is logged and the previous certificates stay in use. log may be nil.
//
// To replace a CA, trust both CAs on all nodes, then replace the certificates, then trust only the new CA.
//
// The result also works for mutual TLS elsewhere, for example in an http.Server. Other clients that use the result do
// not reload the files.
//
// # Fields of tls.Config
//
// These rules hold for every Config.TLS of this package, client and membership, wherever the value comes from. Set the
// fields before Open.
//
// VerifyPeerCertificate and VerifyConnection run for each new connection, whichever side dials, after the chain has
// been verified, and get the verified chains. They are called concurrently. An error rejects the peer with
// [ErrCertificate]. Open connections are not checked again. CurvePreferences, Time, Rand and KeyLogWriter take effect
// too, and so does ServerName, as [Config] describes it.
//
// Certificates, GetCertificate, GetClientCertificate, NameToCertificate, RootCAs, ClientCAs, NextProtos,
// DynamicRecordSizingDisabled, EncryptedClientHelloConfigList and EncryptedClientHelloRejectionVerify are taken from
// the result of GetConfigForClient, if there is one. So they are ignored on the results of LoadTLS and [LoadSecret],
// which use that function for their files. The checks of both configurations run, and so a Clone of such a result runs
// the original's checks too. EncryptedClientHelloKeys and GetEncryptedClientHelloKeys work as in crypto/tls.
//
// Connections always use TLS 1.3, verify both sides, and never resume a session. So these are ignored: MinVersion,
// MaxVersion, CipherSuites, PreferServerCipherSuites, Renegotiation, ClientAuth, InsecureSkipVerify,
// SessionTicketsDisabled, SessionTicketKey, ClientSessionCache, WrapSession and UnwrapSession.
func LoadTLS(cert, key, ca string, log *slog.Logger) (*tls.Config, error) {
	c, err := certs.Load(cert, key, ca, log)
	if err != nil {
		return nil, fmt.Errorf("raftstore: loading certificates: %w", err)
	}
	return c, nil
}

// LoadSecret builds a [Config.TLS] from a file with a secret that all nodes and clients share. The result gives mutual
// TLS 1.3 with no CA to make, and also serves as the Config.TLS of packages client and membership. Pass the result
// itself or a Clone. name is the node's Config.Name, or any name for a client. log may be nil.
//
// Make the secret with "openssl rand -base64 32" or crypto/rand.Text. The file may list up to 8 secrets, separated by
// white space or commas: the first secret is presented to peers, and all are accepted. A change of the file takes
// effect within about 3 s, and closes the connections that were made with a secret that is no longer listed. If the
// changed file is unreadable or invalid, the error is logged and the previous secrets stay in use.
//
// To replace a secret without a stop, let the file list "old new", then "new old", then "new". Each step must reach all
// nodes and clients, in any order, before the next step begins.
//
// Every holder of a secret can take any name, so Open refuses Config.Permissions. A peer with a wrong secret is refused
// with [ErrCertificate].
//
// Errors: a *clusterparts.FieldError for a secret that is missing or weak, or for an invalid name, and the errors of
// reading the file. No error or log line contains a secret.
func LoadSecret(name, file string, log *slog.Logger) (*tls.Config, error) {
	c, err := certs.LoadSecret(name, file, log)
	if err != nil {
		return nil, fmt.Errorf("raftstore: loading the shared secret: %w", err)
	}
	return c, nil
}

// SecretTLS is [LoadSecret] for a string, such as the value of an environment variable. secret is what the file would
// contain. Each step of replacing the secret is a rolling restart.
func SecretTLS(name, secret string) (*tls.Config, error) {
	c, err := certs.FromSecret(name, secret)
	if err != nil {
		return nil, fmt.Errorf("raftstore: using the shared secret: %w", err)
	}
	return c, nil
}
