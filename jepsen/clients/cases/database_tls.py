"""Tries libpq's settings with `aggregate sync`, at the database of tables.py."""
import shutil
import subprocess
from typing import Any

from cluster import BINARY, SOON

COPIES = "copying the aggregates"
NO_TLS = "server does not support TLS"


def make_certificates(database: Any) -> None:
    """Follows "Creating Certificates" in PostgreSQL's manual. `forged` comes from another CA with the name of `root`."""
    def openssl(command: str) -> None:
        subprocess.run(["openssl", *command.split()], check=True, capture_output=True)

    for name, subject in {"self": "localhost", "root": "root", "other": "root"}.items():
        openssl(f"req -new -x509 -nodes -days 2 -subj /CN={subject} -out {name}.pem -keyout {name}-key.pem")
    for name, (ca, days) in {"signed": ("root", 2), "forged": ("other", 2), "expired": ("root", -1)}.items():
        openssl(f"req -new -nodes -subj /CN=localhost -out {name}.csr -keyout {name}-key.pem")
        openssl(f"x509 -req -in {name}.csr -days {days} -CA {ca}.pem -CAkey {ca}-key.pem -CAcreateserial -out {name}.pem")
    for name in ["self", "signed", "forged", "expired"]:
        for file in [f"{name}.pem", f"{name}-key.pem"]:
            shutil.copy(file, database.folder)
            (database.folder / file).chmod(0o600)
            shutil.chown(database.folder / file, database.folder.owner())


def check_tls(database: Any, environment: dict[str, str]) -> None:
    environment = {name: value for name, value in environment.items() if not name.startswith("PG")} | {"HOME": "."}
    url = f"postgres://shop:secret@localhost:{database.port}/eu"
    by_number = url.replace("localhost", "127.0.0.1")
    wrong: list[str] = []

    def check(wanted: str, address: str, *flags: str, **variables: str) -> None:
        command = [BINARY, "aggregate", "sync", "budget", "--database", address, *flags]
        with subprocess.Popen(command, env=environment | variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as sync:
            said = sync.stdout.readline()
            sync.terminate()
            sync.wait(SOON)
        if wanted not in said:
            wrong.append(f"{address} {flags} {variables}: wanted {wanted!r}, got {said!r}")

    def serve(certificate: str | None, *settings: str) -> None:
        database.stop()
        database.start(certificate, *settings)

    make_certificates(database)
    serve(None)
    check(COPIES, url)
    check(NO_TLS, url, PGSSLMODE="require")
    check(NO_TLS, url, PGSSLMODE="verify-full", PGSSLROOTCERT="ca.pem")
    check(NO_TLS, url, PGSSLROOTCERT="ca.pem")
    check(NO_TLS, url, PGSSLROOTCERT="system")
    check(NO_TLS, url, "--database-ca=ca.pem")
    check(NO_TLS, f"{url}?sslmode=prefer&sslrootcert=ca.pem")
    check(COPIES, f"{url}?sslmode=disable", PGSSLMODE="require", PGSSLROOTCERT="ca.pem")
    check(COPIES, f"host={database.folder} port={database.port} user=shop dbname=eu", PGSSLMODE="require")
    check("remove one of them", url, "--database-ca=ca.pem", PGSSLMODE="disable")
    check("sslmode must be", url, PGSSLMODE="verify")
    check("need sslmode=verify-full", f"{url}?sslmode=prefer&sslrootcert=system")
    check("needs a CA", f"{url}?sslmode=verify-ca")
    check("PGSSLCRL is not supported", url, PGSSLCRL="list.pem")
    check("channel binding", url, PGCHANNELBINDING="require")
    check(COPIES, url.replace(":secret", ""), PGPASSWORD="secret")
    check(COPIES, url, PGPASSWORD="wrong")
    assert database.ask("postgres", "CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
    check("ENCODING 'UTF8'", url.replace("/eu", "/latin"))

    serve("self")
    check(COPIES, url)
    check(COPIES, f"{url}?sslmode=verify-full&sslrootcert=self.pem", PGSSLROOTCERT="ca.pem")
    check("give --database-ca", f"{url}?sslmode=require")
    check("give --database-ca", url, "--database-ca=root.pem")
    for version in ["TLSv1.2", "TLSv1.3"]:
        serve("signed", f"--ssl_max_protocol_version={version}")
        check(COPIES, url, "--database-ca=root.pem")
    check("a name that the certificate has", by_number, "--database-ca=root.pem")
    check(COPIES, f"{by_number}?sslmode=verify-ca", "--database-ca=root.pem")
    serve("forged")
    check("give --database-ca", f"{url}?sslmode=verify-ca", "--database-ca=root.pem")
    serve("expired")
    check("renew the certificate", url, "--database-ca=root.pem")
    serve("eu")
    check(COPIES, url, PGSSLROOTCERT="system", SSL_CERT_FILE="ca.pem")
    check("give --database-ca", url, PGSSLROOTCERT="system", SSL_CERT_FILE="root.pem")
    assert not wrong, "\n".join(wrong)
    print("ok  the database is verified as libpq's settings say", flush=True)
