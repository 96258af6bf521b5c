package certs

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

const (
	maxSecrets    = 8 // as many as membership has keys
	maxSecretText = 16 << 10
)

// parseSecrets returns the distinct secrets of a text, in their order. Its error is a *clusterparts.FieldError that
// quotes nothing of the text.
func parseSecrets(raw []byte) ([]string, error) {
	if len(raw) > maxSecretText {
		return nil, secretFault("secret", fmt.Sprintf("is larger than %d KiB", maxSecretText>>10))
	}

	text, err := manifest.DecodeText(raw)
	if err != nil { // a new secret would shut the node out of its cluster
		return nil, &clusterparts.FieldError{Object: "secret", Reason: "is not text; save it as UTF-8"}
	}

	fields := splitSecrets(string(text))
	if len(fields) == 0 {
		return nil, secretFault("secret", "is empty")
	}

	var list []string
	for i, secret := range fields {
		object := "secret"
		if len(fields) > 1 {
			object = fmt.Sprintf("secret %d of %d", i+1, len(fields))
		}

		if !isPrintableASCII(secret) {
			return nil, secretFault(object, "has characters other than printable ASCII")
		}
		if weakness := findWeakness(secret); weakness != "" {
			return nil, secretFault(object, "is too weak: "+weakness)
		}

		if !slices.Contains(list, secret) {
			list = append(list, secret)
		}
	}

	if len(list) > maxSecrets {
		reason := fmt.Sprintf("is a list of %d secrets, and at most %d are allowed", len(list), maxSecrets)
		return nil, secretFault("secret", reason)
	}

	return list, nil
}

func secretFault(object, reason string) error {
	return &clusterparts.FieldError{Object: object, Reason: reason + "; make one with: openssl rand -base64 32"}
}

// splitSecrets drops the comments, and what editors and shells put around a secret.
func splitSecrets(text string) (secrets []string) {
	isSeparator := func(r rune) bool { return r == ',' || unicode.IsSpace(r) }
	isWrapping := func(r rune) bool {
		return r == '`' || unicode.In(r, unicode.Quotation_Mark, unicode.Cf, unicode.Cc)
	}

	for line := range strings.Lines(text) {
		for field := range strings.FieldsFuncSeq(line, isSeparator) {
			secret := strings.TrimFunc(field, isWrapping)
			if strings.HasPrefix(secret, "#") {
				break
			}
			if secret != "" {
				secrets = append(secrets, secret)
			}
		}
	}

	return secrets
}

func isPrintableASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
}
