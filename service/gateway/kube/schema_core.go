package kube

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
)

// keyMaterial is the body of a Secret or ConfigMap. It is parsed once, when it is first referred to, so that a change
// of routes parses no private key, and the gateway sees the same certificates as before.
type keyMaterial struct {
	keyPair     func() (tls.Certificate, error)
	authorities func() ([]byte, error) // as PEM
	data        map[string][]byte
}

func newKeyMaterial(data map[string][]byte) *keyMaterial {
	certificate, key, authorities := data["tls.crt"], data["tls.key"], data["ca.crt"]
	return &keyMaterial{
		keyPair:     sync.OnceValues(func() (tls.Certificate, error) { return parseKeyPair(certificate, key) }),
		authorities: sync.OnceValues(func() ([]byte, error) { return parseAuthorities(authorities) }),
		data:        data,
	}
}

func parseKeyPair(certificate, key []byte) (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(certificate, key)
	if err == nil && pair.Leaf == nil { // GODEBUG can ask for that
		pair.Leaf, err = x509.ParseCertificate(pair.Certificate[0])
	}
	if err != nil {
		return pair, fmt.Errorf("has no valid tls.crt and tls.key: %w", err)
	}
	return pair, nil
}

// parseAuthorities encodes the certificates anew, so that bundles can be joined whatever else they hold.
func parseAuthorities(bundle []byte) (authorities []byte, err error) {
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		if _, err := x509.ParseCertificate(block.Bytes); err != nil {
			return nil, fmt.Errorf("has an invalid certificate in ca.crt: %w", err)
		}
		authorities = append(authorities, pem.EncodeToMemory(&pem.Block{Type: block.Type, Bytes: block.Bytes})...)
	}

	if len(authorities) == 0 {
		return nil, errors.New("has no PEM certificate in ca.crt")
	}

	return authorities, nil
}

// mergeData decodes the values of encoded, and lets those of plain replace them. Its faults never quote a value.
func mergeData(f routespec.Field, encoded, plain map[string]string) map[string][]byte {
	data := map[string][]byte{}
	for _, key := range slices.Sorted(maps.Keys(encoded)) {
		var err error
		data[key], err = base64.StdEncoding.DecodeString(encoded[key])
		if err != nil {
			f.Child(key).Refuse("must be base64")
		}
	}

	for key, value := range plain {
		data[key] = []byte(value)
	}

	return data
}

func decodeSecret(data []byte, root routespec.Field) (*metadata, any) {
	var secret struct {
		manifest.TypeMeta
		Metadata   metadata          `json:"metadata"`
		Type       string            `json:"type"`
		Immutable  bool              `json:"immutable"`
		Data       map[string]string `json:"data"`
		StringData map[string]string `json:"stringData"`
	}

	root.DecodeStrictly(data, &secret)
	merged := mergeData(root.Child("data"), secret.Data, secret.StringData)
	for _, key := range []string{"tls.crt", "tls.key"} {
		_, present := merged[key]
		root.Child("data").Require(key, present || secret.Type != "kubernetes.io/tls")
	}

	return &secret.Metadata, newKeyMaterial(merged)
}

func decodeConfigMap(data []byte, root routespec.Field) (*metadata, any) {
	var configMap struct {
		manifest.TypeMeta
		Metadata   metadata          `json:"metadata"`
		Immutable  bool              `json:"immutable"`
		Data       map[string]string `json:"data"`
		BinaryData map[string]string `json:"binaryData"`
	}

	root.DecodeStrictly(data, &configMap)
	return &configMap.Metadata,
		newKeyMaterial(mergeData(root.Child("binaryData"), configMap.BinaryData, configMap.Data))
}

// decodeNamespace returns the namespace's labels as its body.
func decodeNamespace(data []byte, root routespec.Field) (*metadata, any) {
	var namespace struct {
		manifest.TypeMeta
		Metadata metadata `json:"metadata"`
		Spec     struct {
			Finalizers manifest.Unread `json:"finalizers"`
		} `json:"spec"`
		Status manifest.Unread `json:"status"`
	}

	root.DecodeStrictly(data, &namespace)
	if name := namespace.Metadata.Name; manifest.DNSSubdomain(name) == "" { // metadata.validate reports the rest
		root.Child("metadata.name").Check(manifest.DNSLabel(name))
	}

	labels := clusterparts.Labels{}
	maps.Copy(labels, namespace.Metadata.Labels)
	labels[clusterparts.LabelNamespaceName] = namespace.Metadata.Name
	return &namespace.Metadata, labels
}
