package orchestrator

import (
	"errors"
	"fmt"
	"os"
	"testing"
)

func TestTrialStartReadsTheFilesThatTheSettingsName(t *testing.T) {
	for text, want := range map[string]string{
		"{}":                            "<nil>",
		"listen: [":                     "settings.yaml",
		"api: {auditLog: /missing/log}": "api.auditLog",
		"gateway: {acme: {directory: 'https://ca.test', ca: /missing}}":             "gateway.acme.ca",
		"containers: {registries: {r.test: {ca: /missing}}}":                        "r.test",
		"api: {oidc: {issuerURL: 'https://i.test', clientID: c, caFile: /missing}}": "api.oidc.caFile",
	} {
		call := callInDirectory(t, map[string]string{"settings.yaml": text})
		flags := commonFlags{settingsFile: call.settings.path("settings.yaml"), dir: call.settings.Dir}

		s, err := call.program.readSettings(flags, nil)
		if err == nil {
			err = call.program.tryStart(s, false)
		}
		expectWords(t, fmt.Sprint(err), want)
	}
}

func TestReplacedStoreIsNoticed(t *testing.T) {
	s := callInDirectory(t, map[string]string{"store/log": "", secretsKeyFile: "key"}).settings
	had := s.statEssentials(false)
	expectWords(t, fmt.Sprint(checkEssentials(had)), "<nil>")

	if err := errors.Join(os.Rename(s.path(storeDir), s.path("old")), os.Mkdir(s.path(storeDir), 0o700)); err != nil {
		t.Fatal(err)
	}
	expectWords(t, fmt.Sprint(checkEssentials(had)), "store was replaced")
}
