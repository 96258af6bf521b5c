package schema

import "strings"

// With this label the API server asks the reader of a manifest to put stand-ins for what Kubernetes accepts and no row
// can hold. The value is invalid on purpose. So no client can write it, and an earlier release refuses the manifest,
// where it might otherwise run the pods without their volumes.
const (
	LabelStandIns = "clusterparts.github.io/stand-ins"
	StandInsValue = "needs v0.4.0"
)

// SourceFault joins the kind of a volume's source and its fault, as in "hostPath with a relative path", to the kind of
// a volume that keeps its pod from starting. It is part of stored templates, so it never changes.
const SourceFault = " with "

// IsFaultySource reports whether the kind of a volume was made with SourceFault. No real kind has a space.
func IsFaultySource(kind string) bool { return strings.ContainsRune(kind, ' ') }

// NoClaim returns the key that a volume is reserved for if its claimRef can name no claim. The name in it is longer
// than a claim's may be.
func NoClaim() string { return "default/invalid-name" + strings.Repeat(".none", 24) }
