package identity

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// DeviceLife is how long a person may take to approve a device.
const DeviceLife = 10 * time.Minute

// Limits of the devices that wait: anybody may ask.
const (
	ownDevices    = 3    // a client gets these although others have taken the shared ones
	sharedDevices = 50   // of all clients together, beyond their own
	maxDevices    = 5000 // against clients with many addresses
)

// Device is a program whose login a person must approve by entering its code.
type Device struct {
	Secret  string    `json:"secret"` // fingerprint of what the program keeps
	Expires time.Time `json:"expires"`
	Client  string    `json:"client,omitempty"` // see StartDeviceFor
	// Who approved the login; empty while the login is pending.
	Account   string `json:"account,omitempty"`
	Holder    string `json:"holder,omitempty"`
	Workspace string `json:"workspace,omitempty"`
	Bound     bool   `json:"bound,omitempty"`
}

type deviceRecord = kernel.Resource[Device, struct{}]

// StartDevice begins a login. The person who approves the login needs code, such
// as ABCD-EFGH, and the program keeps secret. errs.Busy: too many wait.
func (d *Directory) StartDevice(ctx context.Context) (code, secret string, err error) {
	return d.StartDeviceFor(ctx, "")
}

// StartDeviceFor is StartDevice for a client, such as an address, that others cannot lock out.
func (d *Directory) StartDeviceFor(ctx context.Context, client string) (code, secret string, err error) {
	d.startingDevice.Lock()
	defer d.startingDevice.Unlock()
	waiting, shared, byClient := 0, 0, map[string]int{}
	err = d.devices.Each(ctx, everywhere, func(r *deviceRecord) error {
		if time.Now().After(r.Spec.Expires) {
			return d.devices.Remove(ctx, r)
		}
		waiting++
		if byClient[r.Spec.Client]++; byClient[r.Spec.Client] > ownDevices {
			shared++
		}
		return nil
	})
	if err != nil {
		return "", "", err
	}
	if waiting >= maxDevices || byClient[client] >= ownDevices && shared >= sharedDevices {
		return "", "", errs.E("identity.device", errs.Busy, "too many pending device logins; try again later", nil)
	}
	name := rand.Text()[:8]
	secret = name + "." + newSecret("")
	err = d.devices.Create(ctx, &deviceRecord{Workspace: everywhere, Name: name, Spec: Device{
		Secret: fingerprint(secret), Expires: time.Now().Add(DeviceLife).UTC(), Client: client,
	}})
	return name[:4] + "-" + name[4:], secret, err
}

// LetIn is the released name of ApproveDevice.
//
// Deprecated: use ApproveDevice.
func (d *Directory) LetIn(ctx context.Context, code, credential string) (string, error) {
	return d.ApproveDevice(ctx, code, credential)
}

// ApproveDevice approves the pending login that has this code, as the account that owns credential. It returns
// the account's name. It fails with errs.NotExist for an unknown code, and with errs.Refused for a wrong credential.
func (d *Directory) ApproveDevice(ctx context.Context, code, credential string) (string, error) {
	b, err := d.bearerOf(ctx, credential)
	if err != nil {
		return "", err
	}
	if b.account == nil {
		return "", errs.E("identity.device", errs.Access, "workloads cannot approve device logins", nil)
	}
	name := strings.ToUpper(strings.ReplaceAll(strings.TrimSpace(code), "-", ""))
	_, err = d.devices.Update(ctx, everywhere, name, func(r *deviceRecord) error {
		if r.Spec.Account != "" || time.Now().After(r.Spec.Expires) {
			return errs.E("identity.device", errs.NotExist, "", nil)
		}
		r.Spec.Account, r.Spec.Holder = b.account.Name, b.account.UID
		r.Spec.Workspace, r.Spec.Bound = b.workspace, b.bound
		return nil
	})
	if errs.Is(err, errs.NotExist) {
		return "", errs.E("identity.device", errs.NotExist, "no pending login has this code; start the login again", nil)
	}
	return b.account.Spec.Name, err
}

// ErrWaiting says that nobody has approved the login yet.
var ErrWaiting = errors.New("the login has not been approved yet")

// LoginDevice gives tokens to an approved device, once. ErrWaiting;
// errs.Refused.
func (d *Directory) LoginDevice(ctx context.Context, issuer, secret string) (Tokens, error) {
	name, _, _ := strings.Cut(secret, ".")
	r, err := d.devices.Get(ctx, everywhere, name)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return Tokens{}, err
	}
	if err != nil || subtle.ConstantTimeCompare([]byte(r.Spec.Secret), []byte(fingerprint(secret))) != 1 || time.Now().After(r.Spec.Expires) {
		return Tokens{}, refused(err)
	}
	if r.Spec.Account == "" {
		return Tokens{}, ErrWaiting
	}
	a, err := d.accountOf(ctx, r.Spec.Account, r.Spec.Holder)
	if err != nil {
		return Tokens{}, err
	}
	if err := d.devices.Remove(ctx, r); err != nil {
		return Tokens{}, err
	}
	return d.issue(bearer{account: a, workspace: r.Spec.Workspace, bound: r.Spec.Bound}, issuer)
}
