package certs

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"unsafe"
)

// Inherit returns a copy of chosen, the result of base.GetConfigForClient, with the settings of base that crypto/tls
// would drop. The checks of both run. Of the other settings, those of chosen win. Certificates and CAs are never
// inherited, since replacing them is what chosen is for. Inherit returns nil if chosen is nil.
func Inherit(base, chosen *tls.Config) *tls.Config {
	if chosen == nil {
		return nil
	}

	c := chosen.Clone()
	c.MinVersion = cmp.Or(c.MinVersion, base.MinVersion)
	if c.CipherSuites == nil {
		c.CipherSuites = base.CipherSuites
	}
	if c.CurvePreferences == nil {
		c.CurvePreferences = base.CurvePreferences
	}
	if c.Time == nil {
		c.Time = base.Time
	}
	if c.KeyLogWriter == nil {
		c.KeyLogWriter = base.KeyLogWriter
	}

	switch first, second := base.VerifyPeerCertificate, c.VerifyPeerCertificate; {
	case second == nil:
		c.VerifyPeerCertificate = first
	case first != nil && !isSameFunc(first, second):
		c.VerifyPeerCertificate = func(raw [][]byte, chains [][]*x509.Certificate) error {
			if err := first(raw, chains); err != nil {
				return err
			}
			return second(raw, chains)
		}
	}

	switch first, second := base.VerifyConnection, c.VerifyConnection; {
	case second == nil:
		c.VerifyConnection = first
	case first != nil && !isSameFunc(first, second):
		c.VerifyConnection = func(state tls.ConnectionState) error {
			if err := first(state); err != nil {
				return err
			}
			return second(state)
		}
	}

	return c
}

// isSameFunc reports whether one function value is a copy of the other, so that a check which a Clone has kept runs
// only once. Package reflect compares only the code, which closures over different variables share.
func isSameFunc[F func(tls.ConnectionState) error | func([][]byte, [][]*x509.Certificate) error](a, b F) bool {
	return *(*unsafe.Pointer)(unsafe.Pointer(&a)) == *(*unsafe.Pointer)(unsafe.Pointer(&b))
}

// checkError is the error of a caller's VerifyPeerCertificate or VerifyConnection.
type checkError struct{ error }

func (e checkError) Unwrap() error { return e.error }

// markChecks lets [Opinion] tell the errors of c's checks from those of the network.
func markChecks(c *tls.Config) {
	mark := func(err error) error {
		if err == nil {
			return nil
		}
		return checkError{err}
	}

	if check := c.VerifyPeerCertificate; check != nil {
		c.VerifyPeerCertificate = func(raw [][]byte, chains [][]*x509.Certificate) error {
			return mark(check(raw, chains))
		}
	}
	if check := c.VerifyConnection; check != nil {
		c.VerifyConnection = func(state tls.ConnectionState) error { return mark(check(state)) }
	}
}
