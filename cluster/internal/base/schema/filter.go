package schema

import (
	"bytes"
	"encoding/json"
	"strings"
)

// MayMention reports whether a row's JSON may have a word in a name or a string. It only saves the decoding of the
// other rows: the word may be anywhere, also in a user's text, so the caller decides on the decoded row. The word
// consists of letters, digits and the punctuation of names. In quotes, it matches only a whole string.
func MayMention(row []byte, word string) bool {
	if bytes.Contains(row, []byte(word)) {
		return true
	}

	// A manifest is stored as it was written, and some encoders escape slashes.
	return strings.Contains(word, "/") && bytes.Contains(row, []byte(`\/`))
}

// DeclinesToken reports whether the manifest of a pod says "automountServiceAccountToken: false". row is the revision
// of the pod's set, or the row at the pod's [ObjectKey]. Early releases did not read that field into the pod.
func DeclinesToken(row []byte) bool {
	var stored struct {
		Manifest, Object struct {
			Spec struct{ AutomountServiceAccountToken any }
		}
	}
	if MayMention(row, "automountServiceAccountToken") {
		_ = json.Unmarshal(row, &stored) // what is no manifest declines nothing
	}

	return stored.Manifest.Spec.AutomountServiceAccountToken == false ||
		stored.Object.Spec.AutomountServiceAccountToken == false
}
