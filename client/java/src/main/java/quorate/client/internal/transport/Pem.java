package quorate.client.internal.transport;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.PrivateKey;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.InvalidKeySpecException;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.regex.Pattern;

/** Reads certificates and private keys from PEM files. The JDK and gRPC themselves read only PKCS #8 keys. */
public final class Pem {
  private static final Pattern SECTION = Pattern.compile("-----BEGIN ([A-Z0-9 ]+)-----([^-]*)-----END \\1-----");
  private static final int OCTET_STRING = 0x04;
  private static final int SEQUENCE = 0x30;
  /** The tag of the field that names the curve in a SEC 1 key (RFC 5915). */
  private static final byte CURVE = (byte) 0xa0;
  private static final byte[] VERSION_0 = {2, 1, 0};
  /** The object identifier rsaEncryption, and its null parameter. */
  private static final byte[] RSA = HexFormat.of().parseHex("06092a864886f70d0101010500");
  /** The object identifier id-ecPublicKey. */
  private static final byte[] EC = HexFormat.of().parseHex("06072a8648ce3d0201");

  private record Field(byte tag, byte[] contents) {}

  private Pem() {}

  /** Returns the file's first private key: PKCS #8, PKCS #1 or SEC 1. */
  static PrivateKey privateKey(Path file) throws IOException {
    var section = SECTION.matcher(text(file));
    while (section.find()) {
      if (!section.group(1).matches("(RSA |EC )?PRIVATE KEY")) {
        continue;
      }
      try {
        return parse(toPkcs8(section.group(1), Base64.getMimeDecoder().decode(section.group(2))));
      } catch (GeneralSecurityException | IllegalArgumentException | IndexOutOfBoundsException error) {
        throw new IOException("the private key in " + file + " is damaged, or not an RSA, EC or Ed25519 key", error);
      }
    }
    throw new IOException(file + " contains no unencrypted private key in PEM format");
  }

  /** Returns the file's certificates, of which there is at least one. */
  public static X509Certificate[] certificates(Path file) throws IOException {
    var certificates = new ArrayList<X509Certificate>();
    var section = SECTION.matcher(text(file));
    try {
      while (section.find()) {
        if (section.group(1).endsWith("CERTIFICATE")) {
          var der = new ByteArrayInputStream(Base64.getMimeDecoder().decode(section.group(2)));
          certificates.add((X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(der));
        }
      }
    } catch (CertificateException | IllegalArgumentException error) {
      throw new IOException("a certificate in " + file + " is damaged", error);
    }
    if (certificates.isEmpty()) {
      throw new IOException(file + " contains no certificate in PEM format");
    }
    return certificates.toArray(X509Certificate[]::new);
  }

  private static String text(Path file) throws IOException {
    // Sections are ASCII, so dropping all other bytes also decodes UTF-16.
    String ascii = Files.readString(file, StandardCharsets.ISO_8859_1).replaceAll("[^\\x01-\\x7f]", "");
    return ascii.replaceAll("(?m)^\\h*#.*", "");
  }

  private static byte[] toPkcs8(String label, byte[] key) throws InvalidKeySpecException {
    if (label.equals("PRIVATE KEY")) {
      return key;
    }
    byte[] algorithm = label.startsWith("RSA") ? encode(SEQUENCE, RSA) : encode(SEQUENCE, EC, curveOf(key));
    return encode(SEQUENCE, VERSION_0, algorithm, encode(OCTET_STRING, key));
  }

  private static byte[] curveOf(byte[] key) throws InvalidKeySpecException {
    var curve = decode(decode(key).get(0).contents()).stream().filter(field -> field.tag() == CURVE).findFirst();
    return curve.orElseThrow(() -> new InvalidKeySpecException("the key names no curve")).contents();
  }

  private static PrivateKey parse(byte[] pkcs8) throws GeneralSecurityException {
    var failure = new InvalidKeySpecException("no algorithm accepts the key");
    for (String algorithm : List.of("EC", "RSA", "Ed25519")) {
      try {
        return KeyFactory.getInstance(algorithm).generatePrivate(new PKCS8EncodedKeySpec(pkcs8));
      } catch (InvalidKeySpecException error) {
        failure.addSuppressed(error);
      }
    }
    throw failure;
  }

  /** Splits consecutive DER values. */
  private static List<Field> decode(byte[] der) {
    var fields = new ArrayList<Field>();
    int offset = 0;
    while (offset < der.length) {
      byte tag = der[offset++];
      int length = der[offset++];
      // With the high bit set, the byte says how many bytes the length has.
      if (length < 0) {
        int size = length & 0x7f;
        length = new BigInteger(1, der, offset, size).intValue();
        offset += size;
      }
      Objects.checkFromIndexSize(offset, length, der.length);
      fields.add(new Field(tag, Arrays.copyOfRange(der, offset, offset + length)));
      offset += length;
    }
    return fields;
  }

  /** Returns a DER value of less than 64 KiB. */
  private static byte[] encode(int tag, byte[]... parts) {
    int length = Arrays.stream(parts).mapToInt(part -> part.length).sum();
    var der = new ByteArrayOutputStream();
    der.write(tag);
    if (length > 0xff) {
      der.write(0x82);
      der.write(length >> 8);
    } else if (length > 0x7f) {
      der.write(0x81);
    }
    der.write(length);
    Arrays.stream(parts).forEach(der::writeBytes);
    return der.toByteArray();
  }
}
