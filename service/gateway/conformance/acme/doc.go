// Package acme has only examples: certmagic, the ACME client of Caddy, supplies a gateway's certificates through
// gateway.Config.GetCertificate. They are in this module so that users of the library do not download certmagic.
package acme
