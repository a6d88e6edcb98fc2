/** One client of a system. */
interface Target {
  byte[] VALUE = new byte[100];

  void create(String path) throws Exception;

  void set(String path) throws Exception;

  void get(String path) throws Exception;
}
