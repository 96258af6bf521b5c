package schema

import (
	"encoding/json"
	"strconv"
	"strings"
)

// GeneratedLength is how many characters follow the generateName in a pod's name.
const GeneratedLength = 5

// GenerateName returns how the names of the pods of a ReplicaSet, DaemonSet or Job begin, so that each name has at most
// 63 characters. index is the completion index of an indexed Job's pod, and otherwise negative.
func GenerateName(owner string, index int) string {
	const most = 63 - GeneratedLength
	cut := func(text string, length int) string { return strings.TrimRight(text[:min(len(text), length)], ".") }
	if index < 0 {
		return cut(owner+"-", most)
	}

	end := "-" + strconv.Itoa(index) + "-"
	return cut(owner, most-len(end)) + end
}

// AnnotationKeptUID is in the row of a ReplicaSet that a Deployment has left behind. It has the UID that clients know
// from the time before the ReplicaSet had a row.
const AnnotationKeptUID = "clusterparts.github.io/kept-uid"

// KeptUID returns the AnnotationKeptUID of a ReplicaSet's manifest, or "".
func KeptUID(manifest []byte) string {
	var head struct {
		Metadata struct{ Annotations map[string]string }
	}
	if !MayMention(manifest, AnnotationKeptUID) || json.Unmarshal(manifest, &head) != nil {
		return ""
	}
	return head.Metadata.Annotations[AnnotationKeptUID]
}
