// Package taintkey names the taints that stand for the conditions of a node, as Kubernetes does.
package taintkey

import (
	"strings"
	"unicode"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// OfCondition turns DiskPressure into node.kubernetes.io/disk-pressure, and PIDPressure into …/pid-pressure.
func OfCondition(condition string) string {
	var key strings.Builder
	key.WriteString("node.kubernetes.io/")

	letters := []rune(condition)
	for i, c := range letters {
		if i > 0 && unicode.IsUpper(c) &&
			(unicode.IsLower(letters[i-1]) || i+1 < len(letters) && unicode.IsLower(letters[i+1])) {
			key.WriteByte('-')
		}
		key.WriteRune(unicode.ToLower(c))
	}

	if manifest.LabelKey(key.String()) != "" {
		return "node.kubernetes.io/condition"
	}

	return key.String()
}
