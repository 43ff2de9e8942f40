// Connects with TLS, and logs in with SCRAM.

package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var (
	ca           = flag.String("ca", "", "PEM file with the brokers' CA; turns TLS on")
	user         = flag.String("user", "", "user who logs in with SCRAM-SHA-256")
	passwordFile = flag.String("password-file", "", "file with that user's password")
)

func loginOptions() (options []kgo.Opt) {
	if *ca != "" {
		certificates, err := os.ReadFile(*ca)
		check(err)
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(certificates) {
			check(fmt.Errorf("%s has no certificate", *ca))
		}
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	if *user != "" {
		password, err := os.ReadFile(*passwordFile)
		check(err)
		login := scram.Auth{User: *user, Pass: strings.TrimSpace(string(password))}
		options = append(options, kgo.SASL(login.AsSha256Mechanism()))
	}
	return options
}
