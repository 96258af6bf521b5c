package kindcheck

import (
	"encoding/base64"
	"encoding/json"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

func checkConfigMap(o value) {
	size := 0
	binary := o.at("binaryData")
	for key, entry := range o.at("data").entries() {
		entry.with(key).match(validation.IsConfigMapKey)
		entry.with(key).invalidIf(binary.hasKey(key), "is in binaryData too")
		size += entry.length()
	}

	size += checkBinaryData(binary)
	o.at("data").limitSize(size, corev1.MaxSecretSize)
	checkImmutableData(o)
}

// checkBinaryData returns the size of the decoded values.
func checkBinaryData(data value) (size int) {
	for key, entry := range data.entries() {
		entry.with(key).match(validation.IsConfigMapKey)
		size += base64.RawStdEncoding.DecodedLen(len(strings.TrimRight(entry.text(), "=")))
	}
	return size
}

func checkImmutableData(o value) {
	if !o.at("immutable").old().isTrue() {
		return
	}

	// Clients look for this text, and then create the object again.
	for _, name := range []string{"immutable", "data", "binaryData"} {
		o.at(name).forbiddenIf(o.at(name).hasChanged(), "field is immutable when `immutable` is set")
	}
}

func checkSecret(o value) {
	o.at("type").immutable()
	checkImmutableData(o)

	data := o.at("data")
	data.limitSize(checkBinaryData(data), corev1.MaxSecretSize)
	requireKeys := func(keys ...string) {
		for _, key := range keys {
			data.key(key).missingIf(!data.hasKey(key), "")
		}
	}

	switch corev1.SecretType(o.at("type").text()) {
	case corev1.SecretTypeServiceAccountToken:
		o.at("metadata.annotations").key(corev1.ServiceAccountNameKey).require()
	case corev1.SecretTypeDockercfg:
		requireEncodedJSON(data.key(corev1.DockerConfigKey))
	case corev1.SecretTypeDockerConfigJson:
		requireEncodedJSON(data.key(corev1.DockerConfigJsonKey))
	case corev1.SecretTypeBasicAuth:
		if !data.hasKey(corev1.BasicAuthUsernameKey) && !data.hasKey(corev1.BasicAuthPasswordKey) {
			requireKeys(corev1.BasicAuthUsernameKey, corev1.BasicAuthPasswordKey)
		}
	case corev1.SecretTypeSSHAuth:
		data.key(corev1.SSHAuthPrivateKey).require()
	case corev1.SecretTypeTLS:
		requireKeys(corev1.TLSCertKey, corev1.TLSPrivateKeyKey)
	}
}

// requireEncodedJSON quotes nothing of the secret, and so not the decoder's error either.
func requireEncodedJSON(entry value) {
	entry.missingIf(!entry.isSet(), "")

	decoded, _ := base64.StdEncoding.DecodeString(entry.text()) // normalizing has encoded it
	err := json.Unmarshal(decoded, new(map[string]json.RawMessage))
	entry.with(nil).invalidIf(entry.isSet() && err != nil, "must be a JSON object")
}
