package cause

import (
	"cmp"
	"strings"
)

// Releases up to v0.4.0 stored no causes. This file knows their sentences, and is frozen.
//
// stored: v0.4.0

// OrEarlier returns the cause that is stored beside a message. For a row of an earlier release it returns the cause
// that the message stands for, or "". A cause without a message is what such a release has left behind.
func OrEarlier(code, message string) string {
	switch {
	case message == "":
		return ""
	case code != "":
		return code
	}

	if strings.HasPrefix(message, "container ") { // one of several
		_, message, _ = strings.Cut(message, ": ")
	}

	return cmp.Or(findByParts(message), findByBeginning(message))
}

func findByParts(message string) string {
	has := func(words string) bool { return strings.Contains(message, words) }

	switch {
	case has("it was resized, and asks for a restart then"), has("its image was changed"):
		return PlannedRestart
	case has("CSI volumes: ") && has("attach"):
		return AttachFailed
	case has("CSI volumes: "):
		return MountFailed
	case has("it waits for the claim ") && has(": it cannot be created: "):
		return ClaimNotCreated
	case strings.HasPrefix(message, "exit status ") && strings.HasSuffix(message, " has its output"):
		return Exited
	}

	return ""
}

var earlierBeginnings = [...]struct{ words, code string }{
	{"it cannot start: ", CannotStart},
	{"it has ended and is restarted: ", BackOff},
	{"it is not ready: ", ReadinessFailed},
	{"it is paused", Paused},
	{"it waits for its readiness gates: ", ClosedGates},
	{"it waits for the ConfigMap ", MountFailed},
	{"it waits for the Secret ", MountFailed},
	{"it waits for the claim ", MountFailed},
	{"it waits for the key ", MountFailed},
	{"it was deleted", Deleted},
	{"it was evicted through the API", EvictedByAPI},
	{"its liveness probe failed: ", LivenessFailed},
	{"its postStart hook failed: ", PostStartFailed},
	{"its startup probe failed: ", StartupFailed},
	{"it is the class of another controller", OtherController},
	{"its class is that of another controller", OtherController},
	{"it leads to no Gateway of this controller", OtherController},
	{"ordering the certificate", NoCertificate},
}

func findByBeginning(message string) string {
	for _, known := range earlierBeginnings {
		if strings.HasPrefix(message, known.words) {
			return known.code
		}
	}
	return ""
}
