package quorate.client.internal.routing;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyException;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.Signature;
import java.util.List;
import java.util.function.Consumer;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.transport.ClientCertificate;
import quorate.client.internal.transport.Pem;

/** A caller's TLS files. It keeps their last usable contents, because files do not match halfway through a renewal. */
public final class InstanceTls {
  /** The CAs, and the caller's certificate or null. */
  record Material(X509TrustManager authorities, ClientCertificate own) {
    ChannelCredentials credentials(List<String> names) {
      var builder = TlsChannelCredentials.newBuilder().trustManager(new IdentityTrustManager(authorities, names));
      return (own == null ? builder : builder.keyManager(own)).build();
    }
  }

  /** The CAs, optionally followed by a certificate and its key. */
  private final List<Path> files;
  private List<ByteString> contents;
  private Material material = new Material(null, null);

  public InstanceTls(List<Path> files) {
    this.files = files;
    load(error -> {
      throw new IllegalArgumentException("cannot use the TLS files for instances: " + error, error);
    });
  }

  /** Returns the same object until a file changes. */
  synchronized Material reload() {
    load(error -> Log.LOGGER.log(Level.WARNING, "keeping the previous contents of a TLS file: " + error));
    return material;
  }

  private void load(Consumer<Exception> onError) {
    var current = files.stream().map(InstanceTls::contentOf).toList();
    if (current.equals(contents)) {
      return;
    }
    contents = current;
    // The parts are independent, so that a damaged key cannot keep a removed CA trusted.
    try {
      material = new Material(readAuthorities(), material.own());
    } catch (IOException | GeneralSecurityException error) {
      onError.accept(error);
    }
    try {
      material = new Material(material.authorities(), files.size() > 1 ? readCertificate() : null);
    } catch (IOException | GeneralSecurityException error) {
      onError.accept(error);
    }
  }

  private X509TrustManager readAuthorities() throws IOException, GeneralSecurityException {
    var store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    for (var authority : Pem.certificates(files.get(0))) {
      store.setCertificateEntry("ca-" + store.size(), authority);
    }
    var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    factory.init(store);
    return (X509TrustManager) factory.getTrustManagers()[0];
  }

  private ClientCertificate readCertificate() throws IOException, GeneralSecurityException {
    var own = new ClientCertificate(files.get(1), files.get(2));
    PrivateKey key = own.getPrivateKey(null);
    var signature = Signature.getInstance(switch (key.getAlgorithm()) {
      case "RSA" -> "SHA256withRSA";
      case "EC" -> "SHA256withECDSA";
      default -> key.getAlgorithm();
    });
    signature.initSign(key);
    signature.update((byte) 0);
    byte[] signed = signature.sign();
    signature.initVerify(own.getCertificateChain(null)[0].getPublicKey());
    signature.update((byte) 0);
    if (!signature.verify(signed)) {
      throw new KeyException(files.get(2) + " is not the key of " + files.get(1));
    }
    return own;
  }

  private static ByteString contentOf(Path file) {
    try {
      return ByteString.copyFrom(Files.readAllBytes(file));
    } catch (IOException error) {
      // Parsing the file reports the error.
      return ByteString.EMPTY;
    }
  }
}
