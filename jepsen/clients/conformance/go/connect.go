package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"time"

	"anabranch.example/anabranch"
)

func (a *adapter) connect(s step) (any, error) {
	o := s.Options
	config := anabranch.Config{
		Region: arg[string](s, 0), Endpoints: arg[[]string](s, 1),
		Timeout: o.Timeout.duration(), AttemptTimeout: o.AttemptTimeout.duration(), RegionPatience: time.Minute,
	}
	if o.RegionPatience != nil {
		// Zero would stand for the default.
		config.RegionPatience = max(o.RegionPatience.duration(), 1)
	}
	for _, each := range o.FallbackRegions {
		config.Fallbacks = append(config.Fallbacks, anabranch.Region{Name: each.Region, Endpoints: each.Endpoints})
	}
	if o.User != "" {
		config.Login = anabranch.Password(o.User, o.Password)
	} else if o.TokenFile != "" {
		config.Login = anabranch.Token(func(context.Context) (string, error) {
			token, err := os.ReadFile(o.TokenFile)
			return string(token), err
		})
	}
	var err error
	if config.TLS, err = tlsOf(o); err != nil {
		return nil, err
	}
	client, err := anabranch.New(config)
	if err != nil {
		return nil, err
	}
	if o.Session {
		token, err := a.client.SessionToken(a.ctx)
		if err != nil {
			return nil, err
		}
		client = client.WithSession(token)
	}
	if a.client != nil {
		a.cancel()
		err = a.client.Close()
	}
	a.client = client
	a.ctx, a.cancel = context.WithCancel(context.Background())
	return nil, err
}

func tlsOf(o options) (*tls.Config, error) {
	if o.TLS == nil {
		return nil, nil
	}
	ca, err := os.ReadFile(o.TLS.CA)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	if o.TLS.Cert == "" {
		return config, nil
	}
	certificate, err := tls.LoadX509KeyPair(o.TLS.Cert, o.TLS.Key)
	config.Certificates = []tls.Certificate{certificate}
	return config, err
}

func (a *adapter) inRegion(s step) (any, error) {
	client, err := a.client.InRegion(arg[string](s, 0))
	if err == nil {
		a.client = client
	}
	return nil, err
}

func (a *adapter) withSession(step) (any, error) {
	a.client = a.client.WithSession(nil)
	return nil, nil
}
