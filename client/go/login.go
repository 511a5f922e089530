package anabranch

import (
	"context"
	"encoding/base64"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Login is the password or the token of a user. The zero value sends neither.
type Login struct {
	authorization authorization
}

// Password logs in as a built-in user.
func Password(user, password string) Login {
	value := "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
	return Login{func(context.Context) (string, error) { return value, nil }}
}

// Token logs in with a JWT. Calls ask newest for it, also concurrently. That function should keep its token, and
// return a new one before the old one expires. If it fails, the call is refused.
func Token(newest func(context.Context) (string, error)) Login {
	return Login{func(ctx context.Context) (string, error) {
		token, err := newest(ctx)
		return "Bearer " + strings.TrimSpace(token), err
	}}
}

// authorization returns the value of the header of that name. It implements gRPC's PerRPCCredentials.
type authorization func(context.Context) (string, error)

func (a authorization) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	value, err := a(ctx)
	if err == nil {
		return map[string]string{"authorization": value}, nil
	}
	if ctx.Err() != nil {
		return nil, statusOf(ctx)
	}
	return nil, status.Errorf(codes.Unauthenticated, "get a token: %v", err)
}

func (authorization) RequireTransportSecurity() bool { return true }
