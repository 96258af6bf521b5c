package orchestrator

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/mail"
	"os"
	"reflect"
	"strings"
	"time"

	kjson "sigs.k8s.io/json"

	"github.com/clusterparts/clusterparts/cluster/ingress"
)

// acmeSetting is the URL of a CA's directory, or a mapping with acmeFields.
type acmeSetting struct {
	fields acmeFields
	isSet  bool
}

type acmeFields struct {
	Directory string   `json:"directory"`
	Email     string   `json:"email"`
	KeyID     string   `json:"keyID"`
	MACKey    string   `json:"macKey"`
	Issuers   []string `json:"issuers"`
	CA        string   `json:"ca"`
}

func (a *acmeSetting) UnmarshalJSON(data []byte) error {
	if json.Unmarshal(data, &a.fields.Directory) == nil {
		a.isSet = a.fields.Directory != ""
		return nil
	}

	if !strings.HasPrefix(string(data), "{") {
		return fmt.Errorf("is %.80s; must be a URL, or a mapping such as {directory: URL}", data)
	}

	a.isSet = true
	unknown, err := kjson.UnmarshalStrict(data, &a.fields)
	if err != nil {
		return errors.Join(findBadMembers(data, reflect.TypeFor[acmeFields](), "")...)
	}

	return errors.Join(unknown...)
}

func (a *acmeSetting) check() error {
	if !a.isSet {
		return nil
	}

	var errs []error
	f := a.fields
	cfg := ingress.Config{ACME: &ingress.ACME{Directory: f.Directory}}
	if cfg.Validate() != nil {
		errs = append(errs, fmt.Errorf("gateway.acme: the directory is %.200q; must be an https URL", f.Directory))
	}

	if parsed, err := mail.ParseAddress(f.Email); f.Email != "" && (err != nil || parsed.Address != f.Email) {
		errs = append(errs, fmt.Errorf("gateway.acme.email: is %.80q; must be an address such as ops@example.com",
			f.Email))
	}

	if (f.KeyID == "") != (f.MACKey == "") {
		errs = append(errs, errors.New("gateway.acme.keyID and gateway.acme.macKey must be given together"))
	}
	if _, err := f.decodeMACKey(); err != nil {
		errs = append(errs, errors.New("gateway.acme.macKey: must be in base64url, as the CA gives it"))
	}

	return errors.Join(errs...)
}

func (f *acmeFields) decodeMACKey() ([]byte, error) {
	return base64.RawURLEncoding.DecodeString(strings.TrimRight(f.MACKey, "="))
}

// load returns nil if the setting is missing. The setting must have passed its check.
func (a *acmeSetting) load() (*ingress.ACME, error) {
	if !a.isSet {
		return nil, nil
	}

	f := a.fields
	acme := &ingress.ACME{Directory: f.Directory, Email: f.Email, KeyID: f.KeyID, Issuers: f.Issuers}
	acme.MACKey, _ = f.decodeMACKey()
	if f.CA == "" {
		return acme, nil
	}

	bundle, err := os.ReadFile(f.CA)
	if err != nil {
		return nil, fmt.Errorf("gateway.acme.ca: %w", err)
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(bundle) {
		return nil, fmt.Errorf("gateway.acme.ca: %s has no certificate in PEM", f.CA)
	}

	acme.Client = &http.Client{Transport: &http.Transport{
		Proxy:           http.ProxyFromEnvironment,
		TLSClientConfig: &tls.Config{RootCAs: roots},
		IdleConnTimeout: time.Minute,
	}}
	return acme, nil
}
